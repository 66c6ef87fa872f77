//! Draining of containers that are about to stop, or to leave a network.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use wharfie_core::model::report::{Report, ReportedContainer};
use wharfie_hostnet::Sockets;
use wharfie_spawn::spawn_blocking;

use super::{ContainerEvent, Context};

/// Time until the other nodes stop routing to a draining container.
const DRAIN_DELAY: Duration = Duration::from_millis(100);
/// Longest wait for the requests that it is answering.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Context {
    /// Stops the routing of new connections to a container that is about to be stopped: by other nodes, by the proxy
    /// and from LAN addresses. The future ends when all know of it, and the requests of its routes have ended. A stop
    /// timeout in seconds shortens the wait for those.
    pub(crate) fn drain_container(
        self: &Arc<Self>,
        id: &str,
        timeout: Option<i64>,
    ) -> BoxFuture<'static, ()> {
        let report = self.nodes.report();
        let report = report.borrow();
        let networks = self.cache.networks();
        let mut containers = report.containers.iter();
        let container = containers.find(|c| c.id == id || c.name == id);
        // The proxy and LAN addresses exist on a single host too.
        let is_routed =
            self.cache.ingress().settings.is_some() || self.cache.director().settings.is_some();
        let is_reached = |c: &&ReportedContainer| {
            let mut on = c.attachments.keys();
            let is_on_overlay = !self.is_alone() && on.any(|n| networks.networks.contains_key(n));
            c.is_running() && (is_routed || is_on_overlay || !self.routed_ports(c).is_empty())
        };
        let Some(container) = container.filter(is_reached).cloned() else {
            return std::future::ready(()).boxed();
        };
        let event = ContainerEvent::Stopping(container.id.clone());
        self.notify.containers.add(event);
        let asked = timeout.map(|seconds| Duration::from_secs(seconds.unsigned_abs()));
        let limit = asked.unwrap_or(DRAIN_TIMEOUT).min(DRAIN_TIMEOUT);
        let context = Arc::clone(self);
        Box::pin(async move {
            tokio::time::sleep(DRAIN_DELAY).await;
            // The requests of an unhealthy container may never end.
            if container.is_ready() && !context.routed_ports(&container).is_empty() {
                let _ = tokio::time::timeout(limit, context.wait_for_requests(&container)).await;
            }
        })
    }

    /// Waits until the proxy's configuration follows from a report in which a container has an address on a network.
    pub(crate) fn wait_until_routed(
        self: &Arc<Self>,
        id: &str,
        network: &str,
    ) -> BoxFuture<'static, ()> {
        let (context, id, network) = (Arc::clone(self), id.to_owned(), network.to_owned());
        let has_joined = move |report: &Arc<Report>| {
            let mut containers = report.containers.iter();
            let found = containers.find(|c| c.id == id && c.is_running());
            found.is_none_or(|c| {
                let at = c.attachments.get(&network);
                at.is_some_and(|at| at.addresses().next().is_some())
            })
        };
        let routed = async move {
            drop(context.nodes.report().wait_for(&has_joined).await);
            // The proxy's loop may have no interest in this stack.
            context.notify.ingress.notify_one();
            let mut routed = context.notify.routed_report.subscribe();
            drop(routed.wait_for(&has_joined).await);
        };
        tokio::time::timeout(DRAIN_TIMEOUT, routed)
            .map(drop)
            .boxed()
    }

    /// Waits until a container has no more connections from proxies, which close theirs with the last request. Without another
    /// task that serves, this would only prolong the outage.
    async fn wait_for_requests(&self, container: &ReportedContainer) {
        // Containers keep their idle connections.
        let mut others = BTreeSet::<IpAddr>::new();
        for report in self.reports() {
            let attachments = report
                .containers
                .iter()
                .flat_map(|c| c.attachments.values());
            others.extend(attachments.flat_map(|at| at.addresses()));
        }
        let takes_over = |c: &ReportedContainer| {
            (&c.project, &c.service) == (&container.project, &container.service)
                && c.id != container.id
                && c.is_task()
                && c.is_ready()
                && !c.dying
        };
        while self.reports().any(|r| r.containers.iter().any(takes_over))
            && let Some(Ok(sockets)) = self.sockets_of(&container.id).await
            && !sockets.clients.is_subset(&others)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The reports of the nodes that may answer.
    pub(crate) fn reports(&self) -> impl Iterator<Item = Arc<Report>> {
        let members = self.nodes.members().into_iter();
        let members = members.filter(|node| node.me || node.may_answer());
        members.filter_map(|node| self.nodes.report_of(&node))
    }

    /// The ports of a container that routes lead to.
    pub(crate) fn routed_ports(&self, container: &ReportedContainer) -> Vec<u16> {
        let entry = self.cache.stack(&container.project);
        entry.map_or_else(Vec::new, |entry| entry.routed_ports(container))
    }

    /// The sockets of a container of this node. `None` if it does not run.
    pub(crate) async fn sockets_of(&self, id: &str) -> Option<std::io::Result<Sockets>> {
        let running = self.engine().ok()?.running_container(id).await.ok()??;
        let read = spawn_blocking(move || Sockets::of_process(running.process));
        read.await.ok()
    }
}
