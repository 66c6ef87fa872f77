//! Waits until the public names have stopped sending visitors to a drained node.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use wharfie_api::Node;
use wharfie_core::ingress::public_dns::{leaving_addresses, list, public_hosts};
use wharfie_core::support::shell::quote;

use super::StackManager;
use crate::error::AgentError;
use crate::kinds::{PUBLIC_ADDRESSES, PUBLIC_NAME};

/// Time in which the publisher has to remove the node from one more name.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

impl StackManager {
    /// Returns when no published name has the addresses of a drained node, and resolvers have forgotten them.
    pub(super) async fn wait_for_visitors(&self, node: &Node) -> Result<(), AgentError> {
        let settings = self.context.ingress_settings();
        let Some(publishing) = settings.and_then(|settings| settings.publish_dns) else {
            return Ok(());
        };
        let objects = &self.context.cache.objects;
        let hosts = public_hosts(&self.context.snapshot(), &objects.of(&PUBLIC_ADDRESSES));
        let leaving = leaving_addresses(&hosts, &node.id);
        if leaving.is_empty() || objects.of(&PUBLIC_NAME).is_empty() {
            return Ok(());
        }
        let mut changes = objects.changes(&PUBLIC_NAME);
        // A node that is down may have left the records long ago.
        let mut may_have_visitors = node.may_answer();
        loop {
            let names = objects.of(&PUBLIC_NAME);
            let Some(name) = names.iter().find_map(|(name, known)| {
                let addresses = known.addresses_at(&publishing.provider)?;
                (!addresses.is_disjoint(&leaving)).then_some(name)
            }) else {
                break;
            };
            may_have_visitors = true;
            if timeout(PROGRESS_TIMEOUT, changes.changed()).await.is_err() {
                return Err(AgentError::failed(format!(
                    "node {} is drained, but {name} still sends visitors to {}",
                    node.name,
                    list(&leaving)
                ))
                .help(format!(
                    "`wharfie status` shows why. Fix that and run `wharfie node drain {}` again, before you stop the node",
                    quote(&node.name)
                )));
            }
        }
        if may_have_visitors {
            sleep(Duration::from_secs(publishing.ttl.into())).await;
        }
        Ok(())
    }
}
