//! Waits for many futures in one task. `futures_util` compiles a scheduler for each type of future, and these functions
//! give it only one.

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};

/// Like [`future::join_all`].
pub fn join_all<'a, T: Send + 'a>(
    work: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    results_until(work.into_iter().map(FutureExt::boxed).collect(), |_| false)
}

/// Like [`future::try_join_all`]: an error ends the other futures.
pub fn try_join_all<'a, T: Send + 'a, E: Send + 'a>(
    work: impl IntoIterator<Item: Future<Output = Result<T, E>> + Send + 'a>,
) -> impl Future<Output = Result<Vec<T>, E>> + Send + 'a {
    let work = work.into_iter().map(FutureExt::boxed).collect();
    results_until(work, Result::is_err).map(Result::from_iter)
}

/// The results in the order of their futures. After a result that `is_final`, those of unfinished futures are missing.
fn results_until<'a, T: Send + 'a>(
    work: Vec<BoxFuture<'a, T>>,
    is_final: fn(&T) -> bool,
) -> BoxFuture<'a, Vec<T>> {
    Box::pin(async move {
        let mut results = Vec::new();
        results.resize_with(work.len(), || None);
        let mut parts: Vec<Part<'_>> = Vec::new();
        for (work, result) in work.into_iter().zip(&mut results) {
            parts.push(Box::pin(async move {
                if is_final(result.insert(work.await)) {
                    Err(Ended)
                } else {
                    Ok(())
                }
            }));
        }
        run(parts).await;
        results.into_iter().flatten().collect()
    })
}

/// A future that stores its own result.
type Part<'a> = BoxFuture<'a, Result<(), Ended>>;

struct Ended;

fn run(parts: Vec<Part<'_>>) -> BoxFuture<'_, ()> {
    future::try_join_all(parts).map(drop).boxed()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn results_keep_the_order_of_their_futures() {
        // `futures_util` has another scheduler for more than 30.
        for count in [0_u64, 3, 100] {
            let last_first = |number| async move {
                sleep(Duration::from_secs(count - number)).await;
                number
            };
            let expected = Vec::from_iter(0..count);
            assert_eq!(join_all((0..count).map(last_first)).await, expected);
            let fallible = (0..count).map(|number| last_first(number).map(Ok::<_, ()>));
            assert_eq!(try_join_all(fallible).await, Ok(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_ends_the_other_futures() {
        for count in [3, 100] {
            let work = (0..count).map(|number| async move {
                match number {
                    0 => Ok(()),
                    1 => Err("refused"),
                    _ => future::pending().await,
                }
            });
            let ended = tokio::time::timeout(Duration::from_secs(1), try_join_all(work));
            assert_eq!(ended.await, Ok(Err("refused")));
        }
    }
}
