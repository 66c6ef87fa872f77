//! Configures the network namespaces of containers: service addresses, firewall, routes and DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use wharfie_core::director::Redirect;
use wharfie_core::model::extension::Affinity;
use wharfie_core::network::balance::Balanced;
use wharfie_core::network::{self, DefaultGateways, VipKey, on_network};
use wharfie_edge::dns::Server;
use wharfie_host::RunningContainer;
use wharfie_hostnet::{
    ContainerFirewall, Error, Firewall, Gateway, Hold, Namespace, ReplyRoutes, VethPair, Vip, Vips,
    replace_default_gateway, resume_early_connections, veth_pairs,
};

use super::container_dns::{ContainerDns, DnsCandidate};
use super::flows::Flows;

/// The addresses of a container, by network.
type Attachments = BTreeMap<String, network::Attachment>;

/// The desired configuration of a container's namespace.
pub(super) struct DesiredNetns {
    /// Addresses of services, and LAN addresses.
    pub(super) vips: Vec<Vip>,
    /// Addresses of sleeping services.
    pub(super) holds: BTreeSet<Hold>,
    pub(super) firewall: Option<Firewall>,
    /// Gateways of hosts that may forward connections to the container.
    pub(super) reply_gateways: Vec<Gateway>,
    /// Set if the Engine may have chosen a wrong default gateway.
    pub(super) default_gateways: Option<DefaultGateways>,
    /// Set if this agent may answer the container's DNS queries.
    pub(super) dns: Option<DnsCandidate>,
}

/// The network namespace of a running container, with its applied configuration.
pub(super) struct ContainerNetns {
    container: RunningContainer,
    pub(super) namespace: Namespace,
    kernel_vips: Vips,
    vips: Vec<Vip>,
    holds: BTreeSet<Hold>,
    firewall: Option<(ContainerFirewall, Firewall)>,
    default_gateways: Option<DefaultGateways>,
    reply_routes: Option<(ReplyRoutes, Vec<Gateway>)>,
    /// The container's veth pairs, and its networks when they were read.
    veth_pairs: (Attachments, BTreeSet<VethPair>),
    flows: Flows,
    dns: ContainerDns,
}

impl ContainerNetns {
    /// Opens the namespace of a container.
    pub(super) fn open(container: RunningContainer) -> Result<Self, Error> {
        let namespace = Namespace::of_process(container.process)?;
        Ok(Self {
            container,
            kernel_vips: Vips::open(&namespace)?,
            namespace,
            vips: Vec::new(),
            holds: BTreeSet::new(),
            firewall: None,
            default_gateways: None,
            reply_routes: None,
            veth_pairs: Default::default(),
            flows: Flows::default(),
            dns: ContainerDns::default(),
        })
    }

    /// The PID of the container.
    pub(super) fn pid(&self) -> u32 {
        self.container.process
    }

    /// Whether this is the namespace of a process.
    pub(super) fn is_of(&self, pid: u32) -> bool {
        self.namespace.is_of_process(pid)
    }

    /// Whether the kernel has the container's firewall.
    pub(super) fn has_firewall(&self) -> bool {
        self.firewall.is_some()
    }

    /// Whether the container's process still runs. A restarted container has another process and namespace.
    pub(super) fn is_alive(&self) -> bool {
        self.is_of(self.container.process)
    }

    /// The veth pairs that connect the container with its networks.
    pub(super) fn veth_pairs(&mut self, networks: &Attachments) -> &BTreeSet<VethPair> {
        let (known, found) = &mut self.veth_pairs;
        if known != networks {
            // After an error there are none. Then packets go over the bridge, which is only slower.
            *found = veth_pairs(&self.namespace).unwrap_or_default();
            known.clone_from(networks);
        }
        found
    }

    /// Applies the desired configuration. With `repair`, this also restores what other programs changed.
    pub(super) fn apply(
        &mut self,
        desired: DesiredNetns,
        server: &Server,
        repair: bool,
    ) -> Result<(), Error> {
        // The firewall comes first, so that the container cannot use new routes before it is in place.
        self.apply_firewall(desired.firewall, repair)?;
        if let Some(gateways) = &desired.default_gateways
            && (repair || self.default_gateways != desired.default_gateways)
        {
            replace_default_gateway(&self.namespace, &gateways.closed, &gateways.open)?;
        }
        self.default_gateways = desired.default_gateways;
        self.apply_reply_routes(desired.reply_gateways, repair)?;
        if self.vips != desired.vips
            || self.holds != desired.holds
            || (repair && !self.kernel_vips.is_intact()?)
        {
            self.kernel_vips.hold(desired.holds.clone());
            self.kernel_vips.apply(&desired.vips)?;
            self.holds = desired.holds;
            let is_vip = |address| desired.vips.iter().any(|v| v.address == address);
            if desired.vips.len() > self.vips.len()
                && let Err(error) = resume_early_connections(&self.namespace, is_vip)
            {
                tracing::debug!(%error, "the first connections of a container may fail");
            }
            let backends = desired.vips.iter().flat_map(|v| &v.backends);
            self.flows.set_backends(backends.copied());
            self.vips = desired.vips;
        }
        let has_resolvers = self.container.has_resolvers;
        let client = desired.dns.and_then(|c| c.client_address(has_resolvers));
        self.dns.apply(&self.namespace, server, client, repair);
        Ok(())
    }

    /// Ends flows to backends that are no longer live.
    pub(super) fn end_dead_flows(&mut self, live: &BTreeSet<IpAddr>, recheck: bool) {
        self.flows.end_dead(&self.namespace, live, recheck);
    }

    /// Makes replies to published connections return through the host that forwarded them.
    fn apply_reply_routes(&mut self, desired: Vec<Gateway>, repair: bool) -> Result<(), Error> {
        let (mut kernel, applied) = match (self.reply_routes.take(), desired.is_empty()) {
            (None, true) => return Ok(()),
            (Some((mut kernel, _)), true) => return kernel.purge(),
            (Some(routes), false) => routes,
            (None, false) => (ReplyRoutes::open(&self.namespace)?, Vec::new()),
        };
        if applied != desired || repair {
            kernel.apply(&desired)?;
        }
        self.reply_routes = Some((kernel, desired));
        Ok(())
    }

    fn apply_firewall(&mut self, desired: Option<Firewall>, repair: bool) -> Result<(), Error> {
        let Some(desired) = desired else {
            return match self.firewall.take() {
                Some((mut kernel, _)) => kernel.purge(),
                None => Ok(()),
            };
        };
        let (mut kernel, before) = match self.firewall.take() {
            Some((mut kernel, applied)) => {
                if applied == desired && (!repair || kernel.is_intact()?) {
                    self.firewall = Some((kernel, applied));
                    return Ok(());
                }
                (kernel, Some(applied))
            }
            None => (ContainerFirewall::open(&self.namespace)?, None),
        };
        let result = kernel.apply(&desired).map(drop);
        // The kernel replaces the firewall as a whole. After an error it still has the previous one.
        let applied = if result.is_ok() {
            Some(desired)
        } else {
            before
        };
        self.firewall = applied.map(|applied| (kernel, applied));
        result
    }
}

/// The addresses of services that a container can reach.
pub(super) fn service_vips(
    balanced: &BTreeMap<VipKey, Balanced>,
    container: &network::NodeContainer,
) -> Vec<Vip> {
    let mut all = Vec::new();
    let networks = container.networks.keys();
    let reachable = networks.flat_map(|network| on_network(balanced, network));
    for (_, service) in reachable {
        let vip = |address: IpAddr, backends: Vec<IpAddr>| Vip {
            address,
            ports: Vec::new(),
            backends,
            affinity: service.affinity != Affinity::None,
        };
        if let Some(v4) = service.vip.v4 {
            let backends = service.backends.iter();
            let backends = backends.filter_map(|b| b.v4.map(IpAddr::V4));
            all.push(vip(v4.into(), backends.collect()));
        }
        if let Some(v6) = service.vip.v6 {
            let backends = service.backends.iter();
            let backends = backends.filter_map(|b| b.v6.map(IpAddr::V6));
            all.push(vip(v6.into(), backends.collect()));
        }
    }
    all
}

/// Redirects a LAN address in a container's namespace, if the container shares a network with the tasks
/// behind it, or is one of them.
pub(super) fn lan_vip(redirect: &Redirect, container: &network::NodeContainer) -> Option<Vip> {
    let is_own = |ip: &IpAddr| {
        container
            .networks
            .values()
            .any(|at| at.addresses().any(|a| a == *ip))
    };
    let applies = match &redirect.network {
        Some(network) => container.networks.contains_key(network),
        None => redirect.tasks.iter().any(is_own),
    };
    applies.then(|| Vip {
        address: redirect.address,
        ports: Vec::new(),
        backends: redirect.tasks.clone(),
        affinity: false,
    })
}
