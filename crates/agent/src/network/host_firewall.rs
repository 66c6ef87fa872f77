//! Keeps the host's firewall open for the traffic on our devices, also when it is reloaded.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tracing::{debug, info};
use wharfie_hostnet::{ClosedFirewall, Error, HostFirewall, Namespace};

/// How often the agent checks whether nftables has changed. That takes one netlink request.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Our rules in the host's firewall.
#[derive(Default, Clone)]
pub(super) struct FirewallOpenings(Arc<Mutex<Openings>>);

#[derive(Default)]
enum Openings {
    /// A previous agent may have left rules.
    #[default]
    Unknown,
    Removed,
    Added {
        firewall: Box<HostFirewall>,
        has_failed: bool,
    },
}

impl FirewallOpenings {
    fn lock(&self) -> MutexGuard<'_, Openings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds or removes the rules. With `repair`, this also restores those that other programs removed.
    pub(super) fn apply(&self, is_needed: bool, repair: bool) -> Result<(), Error> {
        let mut openings = self.lock();
        let open = || HostFirewall::open(&Namespace::here()?);
        match (&*openings, is_needed) {
            (Openings::Removed, false) => return Ok(()),
            (Openings::Unknown, false) => {
                // An agent without root can have added none, and cannot look for them.
                if let Err(e) = open().and_then(|mut firewall| firewall.purge()) {
                    debug!("{e}");
                }
                *openings = Openings::Removed;
            }
            (Openings::Added { .. }, false) => {
                open()?.purge()?;
                *openings = Openings::Removed;
            }
            (
                Openings::Added {
                    has_failed: false, ..
                },
                true,
            ) if !repair => return Ok(()),
            (Openings::Added { .. }, true) => {}
            (_, true) => {
                let firewall = Box::new(open()?);
                *openings = Openings::Added {
                    firewall,
                    has_failed: false,
                };
            }
        }
        openings.repair().map(drop)
    }

    /// Restores the rules whenever another program removes them, and returns once it had to, or failed to.
    pub(super) async fn wait_for_repair(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if !self.0.try_lock().is_ok_and(|mut o| o.may_have_changed()) {
                continue;
            }
            let openings = self.clone();
            let repaired = tokio::task::spawn_blocking(move || openings.lock().repair());
            if !matches!(repaired.await, Ok(Ok(false))) {
                return;
            }
        }
    }

    /// A firewall of this host to which no rules can be added. Blocks.
    pub(super) fn closed(&self) -> Option<ClosedFirewall> {
        match &*self.lock() {
            Openings::Added { firewall, .. } => firewall.closed(),
            _ => None,
        }
    }
}

impl Openings {
    fn may_have_changed(&mut self) -> bool {
        match self {
            Self::Added { firewall, .. } => firewall.may_have_changed(),
            _ => false,
        }
    }

    fn repair(&mut self) -> Result<bool, Error> {
        let Self::Added {
            firewall,
            has_failed,
        } = self
        else {
            return Ok(false);
        };
        let added = firewall.apply();
        *has_failed = added.is_err();
        if matches!(added, Ok(true)) {
            info!("opened the host's firewall for the traffic on the devices of cluster networks");
        }
        added
    }
}
