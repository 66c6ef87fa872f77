//! Which certificates are due, and who gets them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use instant_acme::CertificateIdentifier;
use tracing::{info, warn};
use wharfie_core::director::Confidence;
use wharfie_core::heal::Millis;
use wharfie_core::ingress::Acme;
use wharfie_core::ingress::certificates::{
    Challenge, Issuer, Order, issuer, order_at, order_name, renewal, secret_name,
};

use super::order::OrderError;
use super::stored::{Stored, StoredCertificate};
use super::{CertificateManager, Wanted, date};
use crate::context::now;
use crate::error::AgentError;

/// The coordinator of this task orders all certificates. No stack can have the name.
const TASK: &str = "certificates of the proxy";
/// Certificates that are ordered at the same time.
const MAX_ORDERS: usize = 8;
/// Longest pause between two checks whether a certificate is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Pause while this node may not know all changes, and after orders.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// Pause while certificates cannot be decrypted.
const INCOMPLETE_INTERVAL: Duration = Duration::from_secs(10);
/// Certificates issued in this time are remembered, for the authority's limits.
const HISTORY_MS: Millis = 7 * 24 * 3_600_000;

impl CertificateManager {
    /// The names that need certificates, if this node gets them now. Otherwise how long it waits.
    async fn own_work(&self) -> Result<(Wanted, Arc<Stored>, bool), Duration> {
        let wanted = self.wanted.borrow().clone();
        let coordinator = self.context.coordinator(TASK);
        let is_mine = coordinator.is_some_and(|id| id == self.context.nodes.id());
        if wanted.names.is_empty() || !is_mine || self.context.is_closing() {
            self.set_faults(BTreeSet::new());
            return Err(CHECK_INTERVAL);
        }
        let is_half = match self.context.confidence() {
            Confidence::Majority => false,
            Confidence::Half => true,
            Confidence::Rejoined => return Err(SHORT_INTERVAL),
            // The others order.
            Confidence::Minority => return Err(CHECK_INTERVAL),
        };
        let stored = self.stored().await;
        if !stored.is_complete {
            // Otherwise it would replace the authority, the account, and certificates that are valid.
            let fault = "this node cannot decrypt all certificates yet, and orders none";
            self.set_faults([fault.to_owned()].into());
            return Err(INCOMPLETE_INTERVAL);
        }
        Ok((wanted, stored, is_half))
    }

    /// The pause until a time, and messages about what has failed.
    async fn finish(&self, wanted: &Wanted, next: Millis) -> Duration {
        let stored = self.stored().await;
        self.set_faults(self.failures(&stored, wanted));
        let pause = Duration::from_millis(u64::try_from(next - now()).unwrap_or(0));
        pause.clamp(SHORT_INTERVAL, CHECK_INTERVAL)
    }

    /// Issues certificates for private names. Returns when to look again.
    pub(super) async fn issue_due(&self) -> Duration {
        let (wanted, stored, _) = match self.own_work().await {
            Ok(work) => work,
            Err(pause) => return pause,
        };
        let names = wanted.names.iter();
        let names = names.filter(|n| issuer(n, None) == Some(Issuer::Cluster));
        let mut next = Millis::MAX;
        for name in names {
            let authority = stored.authority.as_ref();
            let is_former =
                |c: &&StoredCertificate| authority.is_some_and(|a| a.replaces(&c.issuer));
            let own = stored.find_own(name).filter(|c| !is_former(c));
            let at = own.map_or(0, |own| renewal(own.from, own.until));
            let at = at.max(stored.needed_at(name)).max(self.delays.until(name));
            if at > now() {
                next = next.min(at);
                continue;
            }
            match self.issue(name).await {
                Ok(()) => self.delays.remove(name),
                Err(failure) => self.delays.add(name, failure.text()),
            }
            next = now();
        }
        self.finish(&wanted, next).await
    }

    /// Issues a certificate by the cluster's own authority.
    async fn issue(&self, name: &str) -> Result<(), AgentError> {
        let pem = self.authority().await?.issue(name);
        let pem = pem.map_err(|e| AgentError::internal(e.to_string()))?;
        self.store_certificate(name, &pem, "certificate").await
    }

    /// Orders certificates for public names. Returns when to look again.
    pub(super) async fn order_due(&self) -> Duration {
        let (wanted, stored, is_half) = match self.own_work().await {
            Ok(work) => work,
            Err(pause) => return pause,
        };
        self.remove_unused(&wanted, &stored).await;
        let Some(acme) = &wanted.acme else {
            return self.finish(&wanted, Millis::MAX).await;
        };
        let names = wanted.names.iter();
        let names = names.filter(|n| issuer(n, Some(acme)) == Some(Issuer::Acme));
        let names: Vec<&String> = names.collect();
        let known = names
            .iter()
            .filter_map(|name| stored.find_own(name))
            .collect();
        self.ask_for_renewals(known, acme, &stored).await;
        let (mut orders, mut next) = (Vec::<BoxFuture<'_, ()>>::new(), Millis::MAX);
        for name in names {
            let own = stored.find_own(name);
            next = next.min(
                own.and_then(|c| self.renewals.next_question(c))
                    .unwrap_or(next),
            );
            // After a change of the authority, its certificates replace those of the former one.
            let order = stored.orders.get(name);
            let is_current = order.is_none_or(|o| o.is_from(Some(acme)));
            let renewal = own.map(|c| if is_current { self.renewals.time(c) } else { 0 });
            let at = order_at(name, &stored.orders, renewal, is_half);
            let at = at.max(stored.needed_at(name)).max(self.delays.until(name));
            if at > now() {
                next = next.min(at);
                continue;
            }
            next = now();
            let replaces = own.filter(|_| is_current).and_then(|c| c.id.clone());
            orders.push(self.order(name, acme, &stored, replaces).boxed());
        }
        let mut done = futures_util::stream::iter(orders).buffer_unordered(MAX_ORDERS);
        while done.next().await.is_some() {}
        self.finish(&wanted, next).await
    }

    /// Orders a certificate, and stores it, or why there is none.
    async fn order(
        &self,
        name: &str,
        acme: &Acme,
        stored: &Stored,
        replaces: Option<CertificateIdentifier<'static>>,
    ) {
        let mut order = stored.orders.get(name).cloned().unwrap_or_default();
        let done = self.obtain_and_store(name, &mut order, acme, stored, replaces);
        let done = done.await;
        if let Err(why @ (OrderError::Delayed(_) | OrderError::NoAccount)) = done {
            warn!("the certificate for {name} is delayed: {why}");
            self.delays.add(name, why.to_string());
            if why == OrderError::NoAccount {
                self.forget_account().await;
            }
            return;
        }
        if order
            .challenges
            .iter()
            .any(|c| matches!(c, Challenge::Dns(_)))
        {
            // The record proves nothing any more.
            let _ = self.zone.set_challenge(name, None).await;
        }
        order.key.clear();
        order.url.clear();
        order.challenges.clear();
        match done {
            Ok(()) => {
                info!(name, "a new certificate is in use");
                (order.failures, order.error) = (0, String::new());
                order.directory.clone_from(&acme.directory);
                let first = order.issued.first().copied();
                let is_kept = |at: &Millis| Some(*at) == first || now() - at < HISTORY_MS;
                order.issued.retain(is_kept);
                order.issued.push(now());
            }
            Err(why) => {
                warn!("cannot get a new certificate for {name}: {why}");
                order.failures += 1;
                (order.failed_at, order.error) = (now(), why.to_string());
            }
        }
        match self.store_order(name, &order).await {
            Ok(()) => self.delays.remove(name),
            Err(failure) => self.delays.add(name, failure.text()),
        }
    }

    async fn obtain_and_store(
        &self,
        name: &str,
        order: &mut Order,
        acme: &Acme,
        stored: &Stored,
        replaces: Option<CertificateIdentifier<'static>>,
    ) -> Result<(), OrderError> {
        let account = self.account(acme, stored).await?;
        let chain = self.obtain(name, order, (&account, replaces)).await?;
        let pem = format!("{}\n{}", chain.trim_end(), order.key);
        Ok(self.store_certificate(name, &pem, "certificate").await?)
    }

    /// Removes certificates and orders for names that no route has any more: certificates once they have expired, orders once
    /// they no longer count for the authority's limits.
    async fn remove_unused(&self, wanted: &Wanted, stored: &Stored) {
        let own = stored.certificates.iter().filter(|c| c.until <= now());
        let certificates = own.filter_map(|c| {
            let name = c.secret.strip_prefix(&secret_name(""))?;
            Some((name, c.secret.clone()))
        });
        let is_old = |o: &Order| {
            let last = o.issued.last().copied().unwrap_or(0).max(o.failed_at);
            now() - last > HISTORY_MS
        };
        let orders = stored.orders.iter().filter(|(_, order)| is_old(order));
        let orders = orders.map(|(name, _)| (name.as_str(), order_name(name)));
        let unused = certificates
            .chain(orders)
            .filter(|(name, _)| !wanted.names.contains(*name));
        for (_, secret) in unused {
            if let Err(failure) = self.secrets.store(&secret, None, "certificate").await {
                warn!("{secret} cannot be removed: {}", failure.text());
            }
        }
    }

    /// Messages about names that get no new certificate, and about secrets that are none.
    fn failures(&self, stored: &Stored, wanted: &Wanted) -> BTreeSet<String> {
        let failed = wanted.names.iter().filter_map(|name| {
            let why = self.why_not(name, stored)?;
            let left = match stored.find(name) {
                Some(c) if c.until > now() => {
                    format!("the current one is valid until {}", date(c.until))
                }
                _ => "HTTPS does not work for it".to_owned(),
            };
            Some(format!(
                "cannot get a new certificate for {name}: {why}; {left}"
            ))
        });
        failed.chain(stored.invalid.iter().cloned()).collect()
    }

    /// Why the last order for a name led to no certificate.
    pub(super) fn why_not(&self, name: &str, stored: &Stored) -> Option<String> {
        let refused = stored.orders.get(name).filter(|o| o.failures > 0);
        self.delays
            .why(name)
            .or_else(|| refused.map(|o| o.error.clone()))
    }
}
