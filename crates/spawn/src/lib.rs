//! Starts work on Tokio, with little code for each caller.
//!
//! Tokio compiles its whole life cycle of a task several times for each type of future or closure: about 15 kB. These
//! functions box the work first, so all callers share that code.

mod join;

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

pub use join::{join_all, try_join_all};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type AnyResult = Box<dyn Any + Send>;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(work) as Boxed<T>)
}

/// Like [`tokio::task::spawn_blocking`]: the work starts at once, and goes on if the handle is dropped.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking {
        thread: start(Box::new(move || Box::new(work()))),
        result: PhantomData,
    }
}

#[inline(never)]
fn start(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// The result of work on a thread that may block. Fails if the work has panicked.
#[derive(Debug)]
pub struct Blocking<T> {
    thread: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = Pin::new(&mut self.thread).poll(context);
        ended.map_ok(|result| *result.downcast().expect("`spawn_blocking` has boxed a `T`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn results_and_panics_reach_the_caller() {
        assert_eq!(spawn(async { 7 }).await.unwrap(), 7);
        assert_eq!(spawn_blocking(|| "seven").await.unwrap(), "seven");
        let failed = spawn_blocking::<()>(|| panic!("a bug")).await;
        assert!(failed.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_without_its_handle() {
        let (done, is_done) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || done.send(7)));
        assert_eq!(is_done.await, Ok(7));
    }
}
