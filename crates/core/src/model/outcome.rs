//! How a container has fared: its exit code, its health check and its last lines. It explains failures, also after the
//! container is gone.

use serde::{Deserialize, Serialize};
use wharfie_compose::printable;
use wharfie_time::Millis;

use crate::NodeName;
use crate::model::desired::task;
use crate::model::exit_code::is_ended_by_host;
use crate::model::observed::State;

/// Most characters of a container's output that one line of a message quotes.
const MAX_QUOTED_CHARS: usize = 200;

/// A line of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LogLine {
    /// When it was written, as the Engine formats it. Sorting by this text sorts by time.
    pub time: String,
    /// The text, without its line end.
    pub text: String,
    /// Whether it was written to standard error.
    pub is_stderr: bool,
}

/// The state and the last output of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ContainerOutcome {
    /// Id of the container.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its stack.
    pub stack: String,
    /// Its service.
    pub service: String,
    /// Its number within the service; 0 if it is not a task.
    pub number: u32,
    /// Name of its node.
    pub node: NodeName,
    /// Its state.
    pub state: State,
    /// Exit code, if it has ended.
    pub exit_code: Option<i64>,
    /// Whether the kernel killed it for lack of memory.
    pub out_of_memory: bool,
    /// How often the Engine has restarted it.
    pub restarts: u32,
    /// Whether its health check has failed as many times in a row as its `retries` allow.
    pub is_unhealthy: bool,
    /// Output of the last health check, if that failed.
    pub health_output: Option<String>,
    /// When it was created, in milliseconds since 1970.
    pub created: Millis,
    /// When Wharfie removed it, if it did.
    pub removed: Option<Millis>,
    /// Whether it was removed together with its whole stack.
    pub taken_down: bool,
    /// The last lines of its log.
    pub lines: Vec<LogLine>,
}

impl ContainerOutcome {
    /// Its task, as `service/number`.
    #[must_use]
    pub fn task(&self) -> String {
        task(&self.service, self.number)
    }

    /// Whether it has failed. A signal that stops a container is no failure.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let has_crashed = self
            .exit_code
            .is_some_and(|c| c != 0 && !is_ended_by_host(c));
        has_crashed || self.out_of_memory || self.restarts > 0 || self.failed_check().is_some()
    }

    /// Output of the health check that it fails. A check also fails if its container is stopped meanwhile.
    #[must_use]
    pub fn failed_check(&self) -> Option<&str> {
        let counts = self.is_unhealthy || self.state == State::Running;
        if counts {
            self.health_output.as_deref()
        } else {
            None
        }
    }

    /// Describes how a removed container ended, beginning with the verb.
    #[must_use]
    pub fn ending(&self, removed_at: &str) -> String {
        let check = self.failed_check().and(self.clue());
        let check = check.map(|clue| format!("; {clue}")).unwrap_or_default();
        format!(
            "{}, and was removed from {} at {removed_at}{check}",
            self.summary(),
            self.node
        )
    }

    /// Describes its state, beginning with the verb: `exited with code 1 after 3 restarts`.
    #[must_use]
    pub fn summary(&self) -> String {
        let state = match (self.exit_code, self.removed) {
            (Some(code), _) if self.out_of_memory => {
                format!("ran out of memory and exited with code {code}")
            }
            (_, Some(_)) if self.is_unhealthy => "was unhealthy".to_owned(),
            (Some(code), _) => format!("exited with code {code}"),
            (None, _) if self.state == State::Created => "never started".to_owned(),
            (None, Some(_)) => format!("was {}", self.state.as_str()),
            (None, _) if self.is_unhealthy => "is unhealthy".to_owned(),
            (None, _) if self.failed_check().is_some() => "is not healthy yet".to_owned(),
            (None, _) => format!("is {}", self.state.as_str()),
        };
        match self.restarts {
            0 => state,
            1 => format!("{state} after 1 restart"),
            count => format!("{state} after {count} restarts"),
        }
    }

    /// Whether it has ended for lack of memory.
    #[must_use]
    pub fn was_out_of_memory(&self) -> bool {
        self.out_of_memory && self.exit_code.is_some()
    }

    /// The most likely cause of its failure, in one line.
    #[must_use]
    pub fn clue(&self) -> Option<String> {
        if self.was_out_of_memory() {
            return Some(OUT_OF_MEMORY.to_owned());
        }
        match self.failed_check() {
            Some(output) => Some(format!("health check: {}", quote(output))),
            None => {
                let last = self.lines.iter().rfind(|l| !l.text.trim().is_empty())?;
                Some(format!("last line: {}", quote(&last.text)))
            }
        }
    }

    /// The state, the health check's output and the last lines, as a terminal may show them.
    #[must_use]
    pub fn report(&self) -> Vec<String> {
        let Self { name, node, .. } = self;
        let mut report = vec![format!("{name} on {node} {}", self.summary())];
        let check = self.failed_check().into_iter().flat_map(str::lines);
        report.extend(check.map(|line| format!("  health check | {line}")));
        report.extend(self.lines.iter().map(|line| format!("  | {}", line.text)));
        if self.lines.is_empty() {
            report.push("  (no output)".to_owned());
        }
        let safe = report.iter().map(|line| printable(line).into_owned());
        safe.collect()
    }
}

/// The clue for a container that the kernel has killed.
pub const OUT_OF_MEMORY: &str = "it ran out of memory";

/// The last line of a text, shortened.
fn quote(text: &str) -> String {
    let line = text.trim().lines().next_back().unwrap_or_default().trim();
    match line.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{} …", printable(&line[..end])),
        None => printable(line).into_owned(),
    }
}

/// Drops the removed containers that belong to an earlier life of their stack, which ended with a `down`.
pub fn retain_since_down(outcomes: &mut Vec<ContainerOutcome>) {
    let downs = outcomes.iter().filter(|outcome| outcome.taken_down);
    let down = downs.filter_map(|outcome| outcome.removed).max();
    outcomes.retain(|outcome| outcome.removed > down);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(exit_code: i64, at: Millis) -> ContainerOutcome {
        ContainerOutcome {
            name: "shop-web-1".to_owned(),
            node: "h1".into(),
            state: State::Exited,
            exit_code: Some(exit_code),
            removed: Some(at),
            ..ContainerOutcome::default()
        }
    }

    #[test]
    fn a_container_that_was_only_stopped_has_not_failed() {
        let interrupted_check = ContainerOutcome {
            health_output: Some("exit code 137".to_owned()),
            ..removed(143, 1)
        };
        assert!(!removed(0, 1).has_failed() && !removed(137, 1).has_failed());
        assert!(!interrupted_check.has_failed());
        let unhealthy = ContainerOutcome {
            is_unhealthy: true,
            ..interrupted_check
        };
        assert!(removed(1, 1).has_failed() && unhealthy.has_failed());
        assert_eq!(unhealthy.summary(), "was unhealthy");
    }

    #[test]
    fn output_cannot_drive_the_terminal() {
        let line = |text: &str| LogLine {
            text: text.to_owned(),
            ..LogLine::default()
        };
        let outcome = ContainerOutcome {
            restarts: 2,
            lines: vec![line("\x1b[2Jno config"), line("")],
            ..removed(1, 1)
        };
        let expected = [
            "shop-web-1 on h1 exited with code 1 after 2 restarts",
            r"  | \u{1b}[2Jno config",
            "  | ",
        ];
        assert_eq!(outcome.report(), expected);
        assert_eq!(outcome.clue().unwrap(), r"last line: \u{1b}[2Jno config");
        assert_eq!(
            quote(&"ü".repeat(999)).chars().count(),
            MAX_QUOTED_CHARS + 2
        );
    }

    #[test]
    fn a_down_ends_the_life_of_a_stack() {
        let down = ContainerOutcome {
            taken_down: true,
            ..removed(0, 2)
        };
        let mut all = vec![removed(1, 1), down, removed(3, 3)];
        retain_since_down(&mut all);
        assert_eq!(all, [removed(3, 3)]);
    }
}
