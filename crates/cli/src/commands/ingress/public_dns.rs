//! The options of `wharfie ingress init` for the records of public host names.

use clap::Args;
use wharfie_client::failure::Failure;
use wharfie_core::ingress::Settings;
use wharfie_core::ingress::public_dns::{DEFAULT_TTL_SECS, Publishing};

use super::acme::{self, ProviderChoice};

#[derive(Debug, Args)]
pub(super) struct PublicDnsOptions {
    /// Point the public host names of routes to the nodes that answer: cloudflare, rfc2136:SERVER, command:PROGRAM or none
    #[arg(long, value_name = "PROVIDER", value_parser = provider)]
    publish_dns: Option<ProviderChoice>,
    /// How long resolvers may keep these records [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = super::init::seconds)]
    dns_ttl: Option<u32>,
}

fn provider(text: &str) -> Result<ProviderChoice, &'static str> {
    acme::provider(text)
        .map_err(|_| "write cloudflare, rfc2136:ns.example.org, command:/absolute/path or none")
}

impl PublicDnsOptions {
    pub(super) fn apply_to(&self, settings: &mut Settings) -> Result<(), Failure> {
        if let Some(ProviderChoice(provider)) = self.publish_dns.clone() {
            let before = settings.publish_dns.as_ref();
            let ttl = before.map_or(DEFAULT_TTL_SECS, |publishing| publishing.ttl);
            settings.publish_dns = provider.map(|provider| Publishing { provider, ttl });
        }
        if let Some(ttl) = self.dns_ttl {
            let unused = || Failure::usage("--dns-ttl needs --publish-dns");
            settings.publish_dns.as_mut().ok_or_else(unused)?.ttl = ttl;
        }
        Ok(())
    }
}

/// Tells what becomes of the records.
pub(super) fn describe(settings: &Settings) -> String {
    match &settings.publish_dns {
        Some(Publishing { provider, ttl }) => format!(
            "the public host names of routes get the addresses of the nodes that answer, through {provider}, with a TTL of {ttl} s\n\
             names that have records already stay as they are; `wharfie status` says how to hand them over"
        ),
        None => "the records of public host names stay, and no longer follow the nodes".to_owned(),
    }
}
