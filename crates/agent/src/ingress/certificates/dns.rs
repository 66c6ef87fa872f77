//! The TXT records that prove names (DNS-01): where they belong, and when the world sees them.

mod lookup;

use std::time::Duration;

use wharfie_core::ingress::Acme;
use wharfie_core::ingress::certificates::{Credentials, Dns, DnsProvider};
use wharfie_edge::zone::Name;

use self::lookup::Resolvers;
use super::CertificateManager;
use super::order::OrderError;
use crate::ingress::dns_providers::{Cloudflare, UpdateServer, command, parse};
use crate::zone::challenge_name;

/// The DNS provider of the cluster.
pub(super) struct Provider<'p> {
    manager: &'p CertificateManager,
    settings: Dns,
    credentials: &'p Credentials,
}

impl<'p> Provider<'p> {
    pub(super) fn new(
        manager: &'p CertificateManager,
        acme: Option<&Acme>,
        credentials: &'p Credentials,
    ) -> Self {
        Self {
            manager,
            settings: acme.and_then(|acme| acme.dns.clone()).unwrap_or_default(),
            credentials,
        }
    }

    /// Whether the cluster's own zone has a name. It does so beside any other provider.
    fn is_own(&self, name: &Name) -> bool {
        self.manager.zone.contains(name)
    }

    async fn has(&self, name: &Name) -> Result<bool, OrderError> {
        Ok(match &self.settings.provider {
            _ if self.is_own(name) => true,
            // lego writes its records itself.
            DnsProvider::Zone | DnsProvider::Lego(_) => false,
            DnsProvider::Cloudflare(api) => Cloudflare::new(api, self.credentials)?
                .zone(name)
                .await?
                .is_some(),
            DnsProvider::Rfc2136(server) => UpdateServer::new(server, self.credentials)?
                .zone(name)
                .await?
                .is_some(),
            DnsProvider::Command(_) => true,
        })
    }

    /// The name of the record that proves a host name: the end of its aliases, or else its own. A wildcard alias may lead
    /// to another provider, and gives way to a record. `None` if the provider has neither.
    pub(super) async fn record_name(&self, host: &str) -> Result<Option<String>, OrderError> {
        let own = parse(&challenge_name(host))?;
        let alias = if self.is_own(&own) {
            None
        } else {
            let resolvers = Resolvers::new(&self.settings).await;
            resolvers.final_alias(&own, |name| self.is_own(name)).await
        };
        for name in alias.into_iter().chain([own]) {
            if self.has(&name).await? {
                return Ok(Some(format!("{}.", name.to_string().trim_end_matches('.'))));
            }
        }
        Ok(None)
    }

    /// The failure for a host without a [`Self::record_name`].
    pub(super) fn lacks(&self, host: &str) -> OrderError {
        OrderError::Refused(format!(
            "only a DNS record proves this name, and {} is not in a zone of {}: add a CNAME into one, or name its provider with \
             `wharfie ingress init --acme-dns`",
            challenge_name(host).trim_end_matches('.'),
            self.settings.provider
        ))
    }

    /// Adds or removes a record. It does no harm if that was done before.
    pub(super) async fn set(&self, name: &str, value: &str, adds: bool) -> Result<(), OrderError> {
        let parsed = parse(name)?;
        match &self.settings.provider {
            _ if self.is_own(&parsed) => self.manager.zone.set_challenge(name, value, adds).await?,
            DnsProvider::Zone | DnsProvider::Lego(_) => {}
            DnsProvider::Cloudflare(api) => {
                let cloudflare = Cloudflare::new(api, self.credentials)?;
                cloudflare.set_text(&parsed, value, adds).await?;
            }
            DnsProvider::Rfc2136(server) => {
                let server = UpdateServer::new(server, self.credentials)?;
                server.set_text(&parsed, value, adds).await?;
            }
            DnsProvider::Command(program) => {
                let verb = if adds { "present" } else { "cleanup" };
                command::run(program, self.credentials, &[verb, name, value], &[0]).await?;
            }
        }
        Ok(())
    }

    /// Returns when the authority will find a record.
    pub(super) async fn await_record(&self, name: &str, value: &str) -> Result<(), OrderError> {
        let parsed = parse(name)?;
        match self.settings.wait_secs {
            _ if self.is_own(&parsed) => self.manager.await_own_record(&parsed, value).await,
            Some(seconds) => tokio::time::sleep(Duration::from_secs(seconds.into())).await,
            None => {
                Resolvers::new(&self.settings)
                    .await
                    .await_record(&parsed, value)
                    .await?
            }
        }
        Ok(())
    }
}
