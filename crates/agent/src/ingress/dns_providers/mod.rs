//! Clients of DNS providers, for the challenges of certificates and for the addresses of public names.

mod cloudflare;
pub(super) mod command;
mod rfc2136;

use std::net::IpAddr;

use wharfie_core::ingress::certificates::{Credentials, DnsProvider};
use wharfie_core::ingress::public_dns::{Edit, FoundRecords, Goal, PublicName, mark_name};
use wharfie_edge::zone::Name;
use wharfie_time::Millis;

pub(super) use cloudflare::Cloudflare;
pub(super) use rfc2136::UpdateServer;

use crate::error::AgentError;

/// The exit code by which a program says that a name is not the cluster's to publish.
const CLAIM_DECLINED: i32 = 3;

/// Why a provider has not done what it was asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProviderError {
    /// It does not answer, or fails for now.
    #[error("{0}")]
    Delayed(String),
    /// It wants no request before this time.
    #[error("{0}")]
    Busy(String, Millis),
    /// It refuses.
    #[error("{0}")]
    Refused(String),
}

/// Checks that the credentials are those that a provider needs.
pub(super) fn check_credentials(
    provider: &DnsProvider,
    credentials: &Credentials,
) -> Result<(), AgentError> {
    let checked = match provider {
        DnsProvider::Cloudflare(api) => Cloudflare::new(api, credentials).map(drop),
        DnsProvider::Rfc2136(server) => UpdateServer::new(server, credentials).map(drop),
        DnsProvider::Command(program) if !program.starts_with('/') => {
            return Err(AgentError::invalid(format!(
                "{program:?} is not an absolute path"
            )));
        }
        DnsProvider::Command(_) | DnsProvider::Lego(_) | DnsProvider::Zone => Ok(()),
    };
    checked.map_err(|why| {
        AgentError::invalid(why.to_string()).help("`--dns-credentials FILE` reads them")
    })
}

pub(super) fn parse(name: &str) -> Result<Name, ProviderError> {
    name.parse()
        .map_err(|why| ProviderError::Refused(format!("{name}: {why}")))
}

/// A host name, and the name of its mark.
struct Names {
    host: Name,
    mark: Name,
}

enum Place<'g> {
    Cloudflare(Cloudflare<'g>, cloudflare::Listing),
    Rfc2136(UpdateServer<'g>, rfc2136::Listing),
    Command(&'g str),
}

/// A host name at its provider, between a read and a write.
pub(super) struct OpenName<'g> {
    names: Names,
    place: Place<'g>,
    goal: &'g Goal,
}

impl<'g> OpenName<'g> {
    /// Reads the records of a name. `None` if the provider has no zone for it. A program cannot be asked, so it is taken to have
    /// the `stored` addresses.
    pub(super) async fn read(
        name: &str,
        goal: &'g Goal,
        stored: Option<&PublicName>,
    ) -> Result<Option<(Self, FoundRecords)>, ProviderError> {
        let names = Names {
            host: parse(name)?,
            mark: parse(&mark_name(name))?,
        };
        let provider = &goal.publishing.provider;
        let read = match provider {
            DnsProvider::Cloudflare(api) => {
                let client = Cloudflare::new(api, &goal.credentials)?;
                let read = client.read(&names).await?;
                read.map(|(listing, found)| (Place::Cloudflare(client, listing), found))
            }
            DnsProvider::Rfc2136(server) => {
                let client = UpdateServer::new(server, &goal.credentials)?;
                let read = client.read(&names).await?;
                read.map(|(listing, found)| (Place::Rfc2136(client, listing), found))
            }
            DnsProvider::Command(program) => {
                let addresses = stored.and_then(|name| name.addresses_at(provider));
                let found = addresses.map(|addresses| FoundRecords {
                    marks: [goal.mark.clone()].into(),
                    addresses: addresses.clone(),
                    ..FoundRecords::default()
                });
                Some((Place::Command(program), found.unwrap_or_default()))
            }
            DnsProvider::Zone | DnsProvider::Lego(_) => None,
        };
        Ok(read.map(|(place, found)| (Self { names, place, goal }, found)))
    }

    /// Changes the records. Returns false if a claim has found records of the name itself.
    pub(super) async fn write(self, edit: &Edit) -> Result<bool, ProviderError> {
        let Self { names, place, goal } = self;
        match place {
            Place::Cloudflare(client, listing) => client
                .write(listing, &names, edit, goal)
                .await
                .map(|()| true),
            Place::Rfc2136(client, listing) => client.write(listing, &names, edit, goal).await,
            Place::Command(program) => {
                let (verb, addresses, expected) = match edit {
                    Edit::Claim(addresses) => ("claim", Some(addresses), &[0, CLAIM_DECLINED][..]),
                    Edit::Replace(addresses) => ("publish", Some(addresses), &[0][..]),
                    Edit::Remove => ("unpublish", None, &[0][..]),
                };
                let mut words = vec![verb.to_owned(), names.host.to_string()];
                if let Some(addresses) = addresses {
                    words.push(goal.publishing.ttl.to_string());
                    words.extend(addresses.iter().map(IpAddr::to_string));
                }
                let words = Vec::from_iter(words.iter().map(String::as_str));
                Ok(command::run(program, &goal.credentials, &words, expected).await? == 0)
            }
        }
    }
}
