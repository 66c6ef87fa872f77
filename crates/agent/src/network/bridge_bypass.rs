//! Lets packets between containers of this node and of other nodes bypass the bridge, whose rules cost
//! throughput.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tracing::info;
use wharfie_hostnet::{BypassRules, BypassedOverlay, Error, Namespace, Overlay, VethPair};

use super::state::NetworkState;

/// Docker's network option that can forbid traffic between containers. Docker enforces it with rules that
/// only see packets on the bridge.
const ICC_OPTION: &str = "com.docker.network.bridge.enable_icc";

/// Manages the bypass in the kernel.
#[derive(Default)]
pub(super) struct BridgeBypass {
    kernel: Option<BypassRules>,
    /// The last desired overlays and veth pairs.
    last: (Vec<BypassedOverlay>, BTreeSet<VethPair>),
    /// The local address of the overlays. Their devices are created again when it changes.
    local: Option<IpAddr>,
    /// The last error.
    failed: Option<Error>,
}

impl BridgeBypass {
    /// Bypasses the bridge between these veth pairs and overlays. If that fails, packets still go over the
    /// bridge.
    pub(super) fn apply(
        &mut self,
        state: &NetworkState,
        overlays: &[Overlay],
        veth_pairs: BTreeSet<VethPair>,
        repair: bool,
    ) {
        let local = overlays.first().map(|overlay| overlay.local);
        let repair = std::mem::replace(&mut self.local, local) != local || repair;
        let containers = state.this_node().into_iter().flat_map(|n| &n.containers);
        let used: BTreeSet<&String> = containers.flat_map(|c| c.networks.keys()).collect();
        let overlays = overlays
            .iter()
            .filter(|o| used.contains(&o.network) && allows_icc(state, &o.network));
        let overlays = overlays.map(|overlay| BypassedOverlay {
            vni: overlay.vni,
            bridge: overlay.bridge.clone(),
            remote: overlay.endpoints.iter().map(|e| e.mac).collect(),
        });
        let desired = (overlays.collect(), veth_pairs);
        if !repair && desired == self.last {
            return;
        }
        let applied = self.try_apply(&desired, repair);
        self.last = desired;
        if let Err(error) = &applied
            && self.failed.as_ref() != Some(error)
        {
            info!(
                "packets between hosts cannot bypass the bridge, which makes them slower: {error}"
            );
        }
        self.failed = applied.err();
    }

    fn try_apply(
        &mut self,
        (overlays, veth_pairs): &(Vec<BypassedOverlay>, BTreeSet<VethPair>),
        repair: bool,
    ) -> Result<(), Error> {
        if overlays.is_empty() && self.kernel.is_none() {
            return Ok(());
        }
        let mut kernel = match self.kernel.take() {
            Some(kernel) => kernel,
            None => BypassRules::open(&Namespace::here()?)?,
        };
        if overlays.is_empty() {
            return kernel.purge();
        }
        if repair {
            kernel.forget();
        }
        // Incomplete rules would misdirect packets: after an error all of them go, and the next call starts
        // over.
        kernel.apply(overlays, veth_pairs).inspect_err(|_| {
            let _ = kernel.purge();
        })?;
        self.kernel = Some(kernel);
        Ok(())
    }
}

/// Whether the containers of a network may reach each other.
fn allows_icc(state: &NetworkState, network: &str) -> bool {
    let network = state.objects.networks.get(network);
    let option = network.and_then(|n| n.options.get(ICC_OPTION));
    // The values that Docker parses as false.
    let no = ["0", "f", "F", "false", "FALSE", "False"];
    option.is_none_or(|value| !no.contains(&value.as_str()))
}
