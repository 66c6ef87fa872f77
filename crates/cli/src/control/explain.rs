//! Shows why a deployment has failed.

use std::time::Instant;

use wharfie_client::failure::Failure;

use super::Control;
use crate::output::progress::Progress;

impl Control {
    /// After a failed change, prints the exit codes, health checks and last lines of the stack's failing containers.
    pub(crate) async fn explain<T>(
        &self,
        stack: &str,
        began: Instant,
        result: &Result<T, Failure>,
        progress: &Progress,
    ) {
        let has_failed = matches!(
            result,
            Err(Failure::Failed(_) | Failure::Several(_) | Failure::TimedOut(_))
        );
        if has_failed && !self.direct && !self.dry_run {
            let lines = self
                .agent
                .explain_failed_change(stack, began.elapsed())
                .await;
            lines.iter().for_each(|line| progress.important_line(line));
        }
    }
}
