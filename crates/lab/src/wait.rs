//! Waits for a condition with a deadline, instead of sleeping for a fixed time.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Pauses between two checks. They are short at first, so that fast events are noticed soon.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const USUAL_PAUSE: Duration = Duration::from_millis(100);
/// A check that starts programs takes processor time from what it waits for. So the pause after it is longer.
const MAX_PAUSE: Duration = Duration::from_millis(750);

/// Repeats `check` until it succeeds, and returns its result. After `deadline` it returns the last
/// error.
///
/// ```
/// # use std::time::Duration;
/// # use anyhow::ensure;
/// let mut seen = 0;
/// wharfie_lab::eventually(Duration::from_secs(2), || {
///     seen += 1;
///     ensure!(seen == 3, "seen {seen} of 3");
///     Ok(())
/// }).unwrap();
/// ```
pub fn eventually<T>(deadline: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let end = Instant::now() + deadline;
    let mut pause = FIRST_PAUSE;
    loop {
        let began = Instant::now();
        match check() {
            Ok(value) => return Ok(value),
            Err(last) if Instant::now() >= end => {
                return Err(last).context(format!("not within {deadline:?}; last error"));
            }
            Err(_) => {}
        }
        let longer = pause.max(began.elapsed() * 3).min(MAX_PAUSE);
        sleep(longer.min(end.saturating_duration_since(Instant::now())));
        pause = (pause * 2).min(USUAL_PAUSE);
    }
}

/// The opposite of [`eventually`]: `check` must succeed every time during `period`.
pub fn throughout(period: Duration, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < period {
        check().with_context(|| format!("failed after {:?}", start.elapsed()))?;
        sleep(USUAL_PAUSE);
    }
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the pause between two checks; everything else waits through this module"
)]
fn sleep(pause: Duration) {
    std::thread::sleep(pause);
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::bail;

    #[test]
    fn the_error_contains_the_last_one() {
        let mut checks = 0;
        let error = eventually(Duration::from_millis(30), || -> Result<()> {
            checks += 1;
            bail!("look number {checks}")
        })
        .expect_err("never true");
        let text = format!("{error:#}");
        assert!(text.contains(&format!("look number {checks}")), "{text}");
        assert!(checks > 1);
    }

    #[test]
    fn throughout_returns_the_first_error() {
        let mut checks = 0;
        let broken = throughout(Duration::from_secs(60), || {
            checks += 1;
            anyhow::ensure!(checks < 2, "gone");
            Ok(())
        });
        assert!(format!("{:#}", broken.expect_err("breaks")).contains("gone"));
    }
}
