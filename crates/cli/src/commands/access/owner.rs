//! `wharfie owner`.

use clap::{Args, Subcommand};
use wharfie_api::access::{ChangeOwner, OwnerInfo};
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use super::{Ls, only_says, plain_name};
use crate::context::Context;

/// Shows and sets who owns a stack, and who sees it.
///
/// A stack belongs to the operator who first brings it up, and other users do not see it. All users see the stacks of
/// admins.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie owner set shop --to team:web --public")]
pub(crate) struct Owner {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Lists the stacks with their owners.
    #[command(alias = "list", after_help = "Example:\n  wharfie owner ls")]
    Ls(Ls),
    Set(Set),
}

/// Changes the owner or the visibility of a stack. The stack need not exist yet.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie owner set shop --to team:web --private\n  wharfie owner set shop --to ''       admins only"
)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
struct Set {
    /// Name of the stack
    #[arg(value_parser = plain_name)]
    stack: String,

    /// The new owner: a user, or team:NAME
    #[arg(long, group = "change", value_name = "OWNER")]
    to: Option<String>,

    /// Let all users see the stack
    #[arg(long, group = "change", conflicts_with = "private")]
    public: bool,

    /// Let only its owner and admins see the stack
    #[arg(long, group = "change")]
    private: bool,
}

impl Owner {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        match self.what {
            What::Ls(ls) => ls.print(
                agent.call(routes::OWNER_LS.reply_as()).await?,
                ["STACK", "OWNER", "SEEN BY"],
                |OwnerInfo { stack, ownership }| {
                    let owner = Some(ownership.owner).filter(|owner| !owner.is_empty());
                    let seen = if ownership.public {
                        "all users"
                    } else {
                        "its owner"
                    };
                    [
                        stack,
                        owner.unwrap_or_else(|| "(admins)".to_owned()),
                        seen.to_owned(),
                    ]
                },
            ),
            What::Set(set)
                if only_says(context, &format!("change the owner of {}", set.stack))? =>
            {
                Ok(())
            }
            What::Set(set) => {
                let change = ChangeOwner {
                    owner: set.to,
                    public: (set.public || set.private).then_some(set.public),
                };
                agent
                    .send(routes::OWNER_SET.at([&set.stack]), &change)
                    .await
            }
        }
    }
}
