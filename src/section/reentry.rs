//! Begins a re-entrant section inside a transaction.
//!
//! Such a section may only use locks that the session already holds. If it acquired a new lock, the transaction could
//! still read data from before that lock was granted.

use super::{acquire::Request, tracker::LockTracker};
use crate::{
    driver::Driver,
    error::NamedLockError,
    name::slots::{Slots, Wanted},
};

impl LockTracker {
    /// Borrows every lock from an outer section, or returns `OpenTransaction`.
    pub(super) async fn reenter<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        request: &Request,
    ) -> Result<(), NamedLockError> {
        let refusal = NamedLockError::OpenTransaction { name: self.names.first().clone(), depth: self.outer_depth };
        let is_held = match &request.slots {
            Some(slots) => self.borrow_from_family::<D, C>(conn, slots).await?,
            None => self.borrow_names::<D, C>(conn).await?,
        };
        if is_held { Ok(()) } else { Err(refusal) }
    }

    async fn borrow_names<D: Driver<C>, C>(&mut self, conn: &mut C) -> Result<bool, NamedLockError> {
        for index in 0..self.names.as_slice().len() {
            if !self.is_already_held::<D, C>(conn, index).await? {
                return Ok(false);
            }
            self.borrowed.push(index);
            self.held += 1;
        }
        Ok(true)
    }

    /// Borrows the exclusive lock or a single slot from an outer section. Returns `false` if that is not possible.
    async fn borrow_from_family<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Slots,
    ) -> Result<bool, NamedLockError> {
        // An outer section that still holds the turnstile is exclusive, so it also holds every slot.
        Ok(self.borrow_turnstile::<D, C>(conn, slots).await?
            || slots.wanted == Wanted::Some(1) && self.borrow_slot::<D, C>(conn, slots).await?)
    }
}
