//! Commands and options of docker compose that Wharfie does not support. Using one prints the
//! reason instead of an "unknown argument" error.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use wharfie_client::failure::Failure;

/// Differences between the command lines of Wharfie and docker compose. `scripts/compose-parity`
/// checks this table against both programs.
const TABLE: &str = include_str!("../compose-commands.tsv");

/// A command or option that Wharfie does not support, from a line of the table.
struct Unsupported {
    command: &'static str,
    /// The option's short and long form; empty if the whole command is not supported.
    flags: &'static str,
    why: &'static str,
}

fn unsupported() -> impl Iterator<Item = Unsupported> {
    TABLE.lines().filter_map(|line| {
        let mut cells = line.split('\t');
        let (command, flags) = (cells.next()?, cells.next()?);
        (cells.next()? == "refused").then_some(())?;
        let why = cells.next()?;
        Some(Unsupported {
            command,
            flags,
            why,
        })
    })
}

/// The reason why an argument is not supported, if docker compose has it.
pub(crate) fn explain(
    error: &clap::Error,
    arguments: impl Iterator<Item = OsString>,
) -> Option<Failure> {
    let (kind, whole) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, false),
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, true),
        _ => return None,
    };
    let Some(ContextValue::String(thing)) = error.get(kind) else {
        return None;
    };
    let typed: Vec<String> = arguments
        .skip(1)
        .filter_map(|a| a.into_string().ok())
        .collect();
    unsupported().find_map(|r| {
        if whole {
            return (r.flags.is_empty() && r.command == thing)
                .then(|| failure(&format!("`{thing}`"), r.why));
        }
        // Global options have no command.
        let of_command = r.command.is_empty() || typed.iter().any(|t| t == r.command);
        (of_command && r.flags.split(", ").any(|f| f == thing))
            .then(|| failure(&format!("`{thing}` of `{}`", name(r.command)), r.why))
    })
}

fn name(command: &str) -> String {
    format!("docker compose {command}").trim_end().to_owned()
}

fn failure(thing: &str, why: &str) -> Failure {
    Failure::usage(format!("{thing} is not supported: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    fn explained(line: &str) -> Option<String> {
        let arguments = || line.split_whitespace().map(OsString::from);
        let error = Cli::try_parse_from(arguments()).err()?;
        match explain(&error, arguments())? {
            Failure::Usage(message) => Some(message.what),
            _ => None,
        }
    }

    #[test]
    fn arguments_of_docker_compose_are_explained() {
        for line in [
            "wharfie bridge convert",
            "wharfie up --menu",
            "wharfie --compatibility ps",
        ] {
            let said = explained(line).unwrap_or_default();
            assert!(said.contains("is not supported: "), "{line}: {said}");
        }
    }

    #[test]
    fn unknown_arguments_are_not_explained() {
        for line in [
            "wharfie nope",
            "wharfie up --nope",
            "wharfie ps --menu",
            "wharfie",
        ] {
            assert_eq!(explained(line), None, "{line}");
        }
    }
}
