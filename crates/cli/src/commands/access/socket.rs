//! `wharfie socket`.

use clap::{Args, Subcommand};
use wharfie_access::Role;
use wharfie_access::directory::Socket as Rights;
use wharfie_api::access::SocketInfo;
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use super::{Ls, only_says, plain_name};
use crate::context::Context;
use crate::output;

/// Manages Docker sockets with restricted rights, for tools such as Traefik and Dozzle.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie socket create --role viewer --stack shop")]
pub(crate) struct Socket {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    Create(Create),
    /// Lists the sockets.
    #[command(alias = "list", after_help = "Example:\n  wharfie socket ls")]
    Ls(Ls),
    /// Removes a socket from all nodes, and ends its connections.
    #[command(after_help = "Example:\n  wharfie socket rm viewer-shop")]
    Rm {
        /// Name of the socket
        #[arg(value_parser = plain_name)]
        name: String,
    },
}

/// Creates a socket on every node, or changes its rights, and prints its path.
///
/// Mount the directory of the socket, not the file: a new agent replaces the file.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie socket create traefik --role viewer --stack shop\n  wharfie socket create ci --user ada"
)]
struct Create {
    /// Name of the socket [default: the user, or the role and the stacks]
    #[arg(value_parser = plain_name)]
    name: Option<String>,

    /// viewer, operator or admin
    #[arg(long, default_value = "viewer")]
    role: Role,

    /// A stack that the role applies to (repeatable) [default: the stacks that all users see]
    #[arg(long = "stack", value_name = "STACK", value_parser = plain_name)]
    stacks: Vec<String>,

    /// Clients act as this user instead
    #[arg(long, conflicts_with_all = ["role", "stacks"], value_parser = plain_name)]
    user: Option<String>,
}

fn words(rights: &Rights) -> Vec<&str> {
    match rights {
        Rights::User { user } => vec![user],
        Rights::Role { role, stacks } => [role.word()]
            .into_iter()
            .chain(stacks.iter().map(String::as_str))
            .collect(),
    }
}

impl Socket {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        match self.what {
            What::Ls(ls) => ls.print(
                agent.call(routes::SOCKET_LS.reply_as()).await?,
                ["NAME", "RIGHTS", "PATH"],
                |socket: SocketInfo| [socket.name, words(&socket.rights).join(" "), socket.path],
            ),
            What::Rm { name } if only_says(context, &format!("remove socket {name}"))? => Ok(()),
            What::Rm { name } => agent.call(routes::SOCKET_RM.at([&name])).await,
            What::Create(Create {
                name,
                role,
                stacks,
                user,
            }) => {
                let stacks = stacks.into_iter().collect();
                let rights =
                    user.map_or(Rights::Role { role, stacks }, |user| Rights::User { user });
                let name = name.unwrap_or_else(|| words(&rights).join("-"));
                if only_says(context, &format!("create socket {name}"))? {
                    return Ok(());
                }
                let socket: SocketInfo = agent
                    .send(routes::SOCKET_CREATE.at([&name]), &rights)
                    .await?;
                output::line(&socket.path)
            }
        }
    }
}
