//! The closure of an async section.

use std::{
    any::Any,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::Poll,
};

/// An async closure whose future can be named, so that it can be required to be `Send`.
///
/// Implemented for every `async |conn| …`. There is nothing to implement by hand. It is the bound for a helper that
/// passes a closure on to a section: see [the guide](crate::docs::nonblocking#helpers-that-take-a-closure).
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

/// Runs a future to its end or to its panic, so that something can be awaited after both.
///
/// The future is boxed, because each level of nested sections would otherwise make the outermost future four times as
/// large. Its type is erased, because the proof of `Send` would otherwise descend through every level and exceed the
/// recursion limit.
pub(crate) fn caught<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> impl Future<Output = Result<T, Box<dyn Any + Send>>> {
    let mut future: Pin<Box<dyn Future<Output = T> + Send + 'a>> = Box::pin(future);
    poll_fn(move |cx| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
}
