//! Finds this node's public addresses, and stores them for the publisher.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use tokio::time::{Instant, timeout};
use wharfie_cluster::transport::source_address;
use wharfie_core::ingress::certificates::DnsProvider;
use wharfie_core::ingress::public_dns::{
    ADDRESS_LABEL, AddressSource, DnsProblem, FoundAddresses, address_in, is_public,
};
use wharfie_core::support::shell::quote;
use wharfie_spawn::spawn_blocking;

use crate::error::AgentError;
use crate::http_client::{self, AnyError, Reach};
use crate::ingress::IngressManager;
use crate::kinds::PUBLIC_ADDRESSES;

const FAULT_SOURCE: &str = "public addresses";
const FIND_INTERVAL: Duration = Duration::from_secs(30);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ANSWER_BYTES: usize = 16 << 10;
/// Addresses for documentation (RFC 5737, RFC 3849), which only a default route leads to.
const OUTSIDE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Asks a server which address it sees.
async fn look_up(url: &str) -> Result<IpAddr, AnyError> {
    let request = Request::get(url)
        .header("user-agent", "wharfie")
        .extension(Reach::DirectIpv4)
        .body(Empty::<Bytes>::new())?;
    let tls = spawn_blocking(|| http_client::connector(Vec::new())).await??;
    let (head, body) = http_client::send(Some(tls), request).await?.into_parts();
    if !head.status.is_success() {
        return Err(format!("it answers {}", head.status).into());
    }
    let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await?;
    let address = address_in(&String::from_utf8_lossy(&body.to_bytes()));
    address.ok_or_else(|| "its answer has no public address".into())
}

impl IngressManager {
    /// The address at which nodes of other sites see this one.
    fn address_seen_by_peers(&self) -> Option<IpAddr> {
        let paths = self.context.nodes.mesh()?.paths().into_values();
        let mut seen = paths.filter_map(|path| path.outer);
        seen.find(|address| address.is_ipv4() && is_public(*address))
    }

    /// `None` if there is nothing to say, so that the stored addresses stay.
    async fn find_addresses(
        &self,
        source: &AddressSource,
        provider: &DnsProvider,
    ) -> Result<Option<FoundAddresses>, AgentError> {
        let url = match source {
            AddressSource::Fixed(_) | AddressSource::Invalid => return Ok(None),
            AddressSource::Lookup(url) => url.clone(),
            AddressSource::Automatic | AddressSource::Router => {
                let sources = OUTSIDE
                    .into_iter()
                    .filter_map(|to| source_address((to, 443).into()).ok());
                let mut found = FoundAddresses::of_host(sources.collect());
                if found.own.is_empty() {
                    found.outer = self.address_seen_by_peers();
                }
                match provider {
                    _ if found != FoundAddresses::default() => return Ok(Some(found)),
                    DnsProvider::Cloudflare(api) => {
                        format!("{}/cdn-cgi/trace", api.trim_end_matches("/client/v4"))
                    }
                    _ => return Ok(None),
                }
            }
        };
        let answer = timeout(LOOKUP_TIMEOUT, look_up(&url)).await;
        let outer = answer.unwrap_or_else(|late| Err(late.into()));
        let outer = outer.map_err(|why| AgentError::failed(format!("{url}: {why}")))?;
        Ok(Some(FoundAddresses {
            outer: Some(outer),
            ..FoundAddresses::default()
        }))
    }

    async fn store_addresses(
        &self,
        source: &AddressSource,
        provider: &DnsProvider,
    ) -> Result<(), AgentError> {
        let me = self.context.nodes.id();
        let stored = self.context.cache.objects.of(&PUBLIC_ADDRESSES);
        match self.find_addresses(source, provider).await? {
            Some(found) if stored.get(me.as_str()) != Some(&found) => {
                let put = PUBLIC_ADDRESSES.put(me, &found);
                self.context.put_everywhere(put, "public address").await
            }
            _ => Ok(()),
        }
    }
}

/// Keeps this node's stored addresses up to date, as long as the agent runs.
pub(crate) async fn find_public_addresses(manager: Arc<IngressManager>) {
    let mut last: Option<(Instant, AddressSource, DnsProvider)> = None;
    loop {
        manager.pause_public_dns(last.is_some()).await;
        let me = manager.context.nodes.me();
        let source = AddressSource::of(&me.labels);
        let settings = manager.context.ingress_settings();
        let Some(provider) = settings.and_then(|s| Some(s.publish_dns?.provider)) else {
            last = None;
            manager.set_dns_problems(FAULT_SOURCE, None);
            continue;
        };
        if last.as_ref().is_some_and(|(at, by, with)| {
            at.elapsed() < FIND_INTERVAL && *by == source && *with == provider
        }) {
            continue;
        }
        let stored = manager.store_addresses(&source, &provider).await;
        let problem = stored.err().map(|failure| DnsProblem {
            text: format!("cannot find its public address: {}", failure.what),
            fix: format!(
                "fix the cause, or name the address: `wharfie node label {} {ADDRESS_LABEL}=ADDRESS`",
                quote(&me.name)
            ),
        });
        manager.set_dns_problems(FAULT_SOURCE, problem);
        last = Some((Instant::now(), source, provider));
    }
}
