//! `wharfie network`: the cluster's networks, and the local networks of each node.

mod create;
mod drops;
mod inspect;
mod inventory;
mod ls;
mod prune;
mod rm;
mod trace;

use clap::{Args, Subcommand};

#[cfg(feature = "node")]
pub(crate) use prune::remove_everything;
use wharfie_client::failure::{Failure, Message};

use crate::context::Context;
use crate::signals::Interrupts;
pub(crate) use inventory::names;

/// Manages cluster networks, and explains why one service can or cannot reach another.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie network ls\n  wharfie network inspect shop_default\n  wharfie network trace web db --port 5432    explain whether web can reach db\n  wharfie network drops vault                 show what its firewall drops\n  wharfie network prune                       remove leftovers of unused networks"
)]
pub(crate) struct Network {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    Ls(ls::Ls),
    Inspect(inspect::Inspect),
    Trace(trace::Trace),
    Drops(drops::Drops),
    Create(create::Create),
    Rm(rm::Rm),
    Prune(prune::Prune),
}

impl Network {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let mut interrupts = Interrupts::listen()?;
        let work = async {
            match &self.what {
                What::Ls(ls) => ls.run(context).await,
                What::Inspect(inspect) => inspect.run(context).await,
                What::Trace(trace) => trace.run(context).await,
                What::Drops(drops) => drops.run(context).await,
                What::Create(create) => create.run(context).await,
                What::Rm(rm) => rm.run(context).await,
                What::Prune(prune) => prune.run(context).await,
            }
        };
        tokio::select! {
            done = work => done,
            () = interrupts.next() => Err(Failure::Interrupted(Message::new("interrupted"))),
        }
    }
}
