//! The trait bound for the closure of an async section, and a helper that catches the closure's panics.

use std::{
    any::Any,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::Poll,
};

/// An async closure whose future has a nameable type, so that a bound can require the future to be `Send`.
///
/// This trait is implemented for every closure of the form `async |conn| …`, so you never implement it yourself. Use it
/// as a bound if you write a helper function that passes a closure on to a section.
/// [The guide](crate::docs::nonblocking#helpers-that-take-a-closure) has an example.
pub trait AsyncWork<A, T>: AsyncFnOnce(A) -> T + FnOnce(A) -> <Self as AsyncWork<A, T>>::Future {
    /// The future that the closure returns.
    type Future: Future<Output = T>;
}

impl<F, A, T, Fut> AsyncWork<A, T> for F
where
    F: AsyncFnOnce(A) -> T + FnOnce(A) -> Fut,
    Fut: Future<Output = T>,
{
    type Future = Fut;
}

/// Runs a future and catches its panic, so that the caller can await a clean-up step whether or not the future
/// panicked.
///
/// The future is boxed, because otherwise each level of nested sections would make the outermost future four times as
/// large. The future's type is erased, because otherwise the compiler would have to look through every level to prove
/// `Send`, and would exceed its recursion limit.
pub(crate) fn catch_panic<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> impl Future<Output = Result<T, Box<dyn Any + Send>>> {
    catch_boxed::<dyn Future<Output = T> + Send + 'a>(Box::pin(future))
}

/// Like [`catch_panic`], for a future that need not be `Send`.
pub(crate) fn catch_panic_local<'a, T>(
    future: impl Future<Output = T> + 'a,
) -> impl Future<Output = Result<T, Box<dyn Any + Send>>> {
    catch_boxed::<dyn Future<Output = T> + 'a>(Box::pin(future))
}

fn catch_boxed<F: Future + ?Sized>(
    mut future: Pin<Box<F>>,
) -> impl Future<Output = Result<F::Output, Box<dyn Any + Send>>> {
    poll_fn(move |cx| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
}
