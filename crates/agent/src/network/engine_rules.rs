//! Reports that another program has removed the Engine's packet rules. The Engine writes them only when it starts.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tracing::{debug, warn};
use wharfie_core::model::report::NetworkFault;
use wharfie_hostnet::{Namespace, has_docker_rules};
use wharfie_spawn::spawn_blocking;

use crate::network::NetworkManager;

const INTERVAL: Duration = Duration::from_secs(10);
const FAULT_SOURCE: &str = "rules of the Engine";
/// A file beside the agent's socket, which says that the Engine has had rules since the boot. Some Engines are set to write none.
const MARKER: &str = "engine-rules";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    NeverSeen,
    Present,
    Removed,
}

/// Blocks.
fn look(marker: &Path) -> Rules {
    match (
        Namespace::here().and_then(|host| has_docker_rules(&host)),
        marker.exists(),
    ) {
        (Ok(true), true) => Rules::Present,
        (Ok(true), false) => {
            if let Err(e) = fs::write(marker, "") {
                warn!("cannot write {}: {e}", marker.display());
            }
            Rules::Present
        }
        (Ok(false), true) => Rules::Removed,
        (Ok(false), false) => Rules::NeverSeen,
        (Err(e), was_seen) => {
            debug!("{e}");
            if was_seen {
                Rules::Present
            } else {
                Rules::NeverSeen
            }
        }
    }
}

/// Never returns.
pub(crate) async fn watch_engine_rules(manager: Arc<NetworkManager>) {
    let marker = manager
        .context
        .settings
        .borrow()
        .socket
        .with_file_name(MARKER);
    let mut engines = manager.context.engine.subscribe();
    loop {
        engines.mark_unchanged();
        let marker = marker.clone();
        let rules = spawn_blocking(move || look(&marker)).await;
        let rules = rules.unwrap_or(Rules::NeverSeen);
        let fault = (rules == Rules::Removed).then(|| NetworkFault {
            what: "Docker's packet rules were removed, so its containers reach nothing outside the cluster".to_owned(),
            fix: "run `systemctl restart docker` on that host, and take `flush ruleset` out of its firewall's files".to_owned(),
            ..NetworkFault::default()
        });
        manager.set_network_faults(FAULT_SOURCE, fault.into_iter().collect());
        tokio::select! {
            // The context holds the sender, so the channel stays open.
            _ = engines.changed() => {}
            () = tokio::time::sleep(INTERVAL), if rules != Rules::NeverSeen => {}
        }
    }
}
