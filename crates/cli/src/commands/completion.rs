//! `wharfie completion`.

use clap::Args;
use clap_complete::Shell;
use wharfie_client::failure::Failure;

use crate::output;

/// Prints the completion script of a shell.
///
/// It completes commands and options, and the names of services, stacks, nodes, jobs and secrets.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie completion bash > /etc/bash_completion.d/wharfie\n  source <(wharfie completion zsh)"
)]
pub(crate) struct Completion {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

impl Completion {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let script = crate::complete::script(self.shell)?;
        Ok(output::print(&String::from_utf8_lossy(&script))?)
    }
}
