//! The records of public host names. [`wharfie_core::ingress::public_dns`] decides.

mod own_addresses;
mod publish;

use std::time::Duration;

use wharfie_core::ingress::public_dns::{self, DnsProblem, MARK, NameState};
use wharfie_core::ingress::{Route, Table};
use wharfie_core::model::condition::Code;
use wharfie_core::model::report::NetworkFault;

pub(crate) use own_addresses::find_public_addresses;
pub(crate) use publish::publish_names;

use super::IngressManager;
use crate::error::AgentError;
use crate::kinds::{DNS_MARK, INGRESS, PUBLIC_NAME};

/// Pause of the loops while names are published.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl IngressManager {
    /// Gives the cluster its mark, unless it has one. Only a command does that, so a restored cluster or a removed node publishes
    /// nothing by itself.
    pub(super) async fn create_dns_mark(&self) -> Result<(), AgentError> {
        if self.context.cache.objects.of(&DNS_MARK).contains_key(MARK) {
            return Ok(());
        }
        let put = DNS_MARK.put(MARK, &public_dns::new_mark(rand::random()));
        self.context.put_everywhere(put, "ingress init").await
    }

    fn is_publishing(&self) -> bool {
        let objects = self.context.cache.ingress();
        objects.settings.iter().any(|s| s.publish_dns.is_some())
    }

    /// Pauses a loop for a moment if it `is_active`, and otherwise until names are published.
    async fn pause_public_dns(&self, is_active: bool) {
        if is_active {
            return tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let mut changes = self.context.cache.objects.changes(&INGRESS);
        while !self.is_publishing() && changes.changed().await.is_ok() {
            // The settings are parsed a moment after their object.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn set_dns_problems(&self, source: &str, problems: impl IntoIterator<Item = DnsProblem>) {
        let is_alone = self.context.is_alone();
        let faults = problems.into_iter().map(|problem| NetworkFault {
            what: problem.text,
            fix: if is_alone && problem.fix.contains(public_dns::ADDRESS_LABEL) {
                problem.fix + ". Labels need a cluster, which `wharfie token` creates"
            } else {
                problem.fix
            },
            code: Some(Code::PublicDnsFailed),
            ..NetworkFault::default()
        });
        self.networks.set_network_faults(source, faults.collect());
    }

    /// Describes those names of some routes whose state passes a test.
    fn describe_names(&self, routes: &[Route], is_shown: fn(&NameState) -> bool) -> Vec<String> {
        if !self.is_publishing() {
            return Vec::new();
        }
        let stored = self.context.cache.objects.of(&PUBLIC_NAME);
        let each = public_dns::names(routes).into_iter().filter_map(|name| {
            let known = stored.get(&name)?;
            is_shown(&known.state).then(|| known.describe(&name))
        });
        each.collect()
    }

    /// Says why names are not published, unless their records ask for that.
    pub(super) fn unpublished_names(&self, table: &Table) -> Vec<String> {
        self.describe_names(&table.routes, |state| {
            matches!(state, NameState::NoZone | NameState::Foreign)
        })
    }

    /// The state of a route's names.
    pub(super) fn describe_records(&self, route: &Route) -> Vec<String> {
        self.describe_names(std::slice::from_ref(route), |_| true)
    }
}
