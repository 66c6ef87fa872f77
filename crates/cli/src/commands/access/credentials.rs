//! `wharfie token create`, `ls` and `revoke`: the credentials of users.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use wharfie_access::directory::CredentialKind;
use wharfie_api::access::{CredentialInfo, IssuedCredential, NewCredential};
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use super::{Ls, only_says, plain_name, show_time};
use crate::clusters::TOKEN_FILE;
use crate::commands::token::seconds;
use crate::context::Context;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Credentials {
    Create(Create),
    /// Lists the tokens and client certificates of users.
    #[command(alias = "list", after_help = "Example:\n  wharfie token ls")]
    Ls(Ls),
    /// Revokes a token or client certificate, and ends its connections.
    #[command(
        alias = "rm",
        after_help = "Example:\n  wharfie token revoke 3f2a9c01d4e7"
    )]
    Revoke {
        /// Its id, as `token ls` shows it
        #[arg(value_parser = plain_name)]
        id: String,
    },
}

/// Creates a token with which a user logs in. It is shown once.
///
/// With the first one, every node opens the API at 7701/tcp.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie token create ada --out ada/                  for `wharfie context add --login`\n  wharfie token create ada --certificate --out ada/    also for DOCKER_CERT_PATH"
)]
pub(crate) struct Create {
    /// Name of the user
    user: String,

    /// Time until it expires, such as 12h or 30d
    #[arg(long, default_value = "90d", value_name = "DURATION")]
    ttl: String,

    /// Create a client certificate instead
    #[arg(long, requires = "out")]
    certificate: bool,

    /// Write it to this new directory, with the cluster's root certificate
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl Credentials {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        match self {
            Self::Create(create) => create.run(context).await,
            Self::Ls(ls) => ls.print(
                agent.call(routes::TOKEN_LS.reply_as()).await?,
                ["ID", "USER", "KIND", "EXPIRES"],
                |c: CredentialInfo| {
                    let kind = match c.kind {
                        CredentialKind::Token => "token",
                        CredentialKind::Certificate => "certificate",
                    };
                    [c.id, c.user, kind.to_owned(), show_time(c.expires)]
                },
            ),
            Self::Revoke { id } if only_says(context, &format!("revoke {id}"))? => Ok(()),
            Self::Revoke { id } => super::revoke(context, routes::TOKEN_REVOKE.at([id])).await,
        }
    }
}

impl Create {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let request = NewCredential {
            user: self.user.clone(),
            ttl: seconds(&self.ttl)?,
            kind: if self.certificate {
                CredentialKind::Certificate
            } else {
                CredentialKind::Token
            },
        };
        if let Some(dir) = self
            .out
            .as_ref()
            .filter(|dir| dir.read_dir().is_ok_and(|mut d| d.next().is_some()))
        {
            return Err(Failure::usage(format!("{} is not empty", dir.display()))
                .help("name a new directory"));
        }
        if only_says(context, &format!("create a token for {}", self.user))? {
            return Ok(());
        }
        let agent = context.agent();
        let issued: IssuedCredential = agent.send(routes::TOKEN_CREATE, &request).await?;
        match &self.out {
            None => output::line(&issued.secret)?,
            Some(dir) => {
                if let Err(e) = write(dir, &issued) {
                    agent.call(routes::TOKEN_REVOKE.at([&issued.id])).await?;
                    return Err(Failure::failed(format!(
                        "cannot write to {}: {e}",
                        dir.display()
                    )));
                }
            }
        }
        output::say(&format!(
            "Created {} for {}, valid until {}",
            issued.id,
            self.user,
            show_time(issued.expires)
        ));
        Ok(())
    }
}

fn write(dir: &Path, issued: &IssuedCredential) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut files = vec![("ca.pem", &issued.authority)];
    match &issued.certificate {
        Some(certificate) => files.extend([("cert.pem", certificate), ("key.pem", &issued.secret)]),
        None => files.push((TOKEN_FILE, &issued.secret)),
    }
    files.into_iter().try_for_each(|(name, content)| {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(dir.join(name))?;
        file.write_all(content.as_bytes())
    })
}
