//! Measures how long each link has been silent. A silent link stays open, so that its streams
//! survive a pause of the peer, but it no longer counts as a sign of life.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::detect::Input;
use super::{Mesh, PeerLink};
use crate::id::NodeId;

/// How often the links are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The silence of a link.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Silence {
    /// [`crate::transport::Link::received`] at the last check.
    received: Option<u64>,
    duration: Duration,
    /// Extra time for a distant peer.
    allowance: Duration,
}

impl Silence {
    /// The silence after another check. A late check counts as a short one: this node was paused
    /// itself, and the peer's packets may still wait in the socket.
    fn after(self, elapsed: Duration, received: Option<u64>) -> Self {
        let duration = match received.is_some() && received == self.received {
            true => self.duration + elapsed.min(2 * CHECK_INTERVAL),
            false => Duration::ZERO,
        };
        Self {
            received,
            duration,
            ..self
        }
    }
}

impl PeerLink {
    /// Whether nothing has arrived for this long, not even since the last check.
    pub(super) fn is_silent_for(&self, duration: Duration) -> bool {
        self.silence.duration >= duration + self.silence.allowance
            && self.link.received() == self.silence.received
    }
}

impl Mesh {
    /// Whether a link is open, and has had traffic lately.
    pub(super) fn is_usable(&self, peer_link: &PeerLink) -> bool {
        peer_link.link.has_ended().is_none()
            && !peer_link.is_silent_for(self.setup.timing.silence())
    }

    /// The usable ones among the links.
    pub(super) fn usable<'l>(
        &self,
        links: &'l BTreeMap<NodeId, PeerLink>,
    ) -> BTreeMap<NodeId, &'l PeerLink> {
        let usable = links.iter().filter(|(_, p)| self.is_usable(p));
        usable.map(|(id, p)| (*id, p)).collect()
    }
}

/// Tells the failure detector of links that fall silent or have traffic again.
pub(super) async fn run(mesh: Arc<Mesh>) {
    let (suspect, down) = (
        mesh.setup.timing.silence(),
        mesh.setup.timing.failure_timeout,
    );
    let mut checked = Instant::now();
    let mut has_allowances = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let elapsed = std::mem::replace(&mut checked, Instant::now()).elapsed();
        let mut allowances = BTreeMap::new();
        for (peer, peer_link) in mesh.links().iter_mut() {
            let before = peer_link.silence.duration;
            peer_link.silence = peer_link.silence.after(elapsed, peer_link.link.received());
            let after = peer_link.silence.duration;
            // It stays during a silence, so that each limit is crossed once.
            if before.is_zero()
                && let Some(stats) = peer_link.link.stats()
            {
                peer_link.silence.allowance = stats.allowance(suspect);
            }
            let allowance = peer_link.silence.allowance;
            allowances.extend((!allowance.is_zero()).then_some((*peer, allowance)));
            let (suspect, down) = (suspect + allowance, down + allowance);
            if before < suspect && after >= suspect {
                mesh.notify_detector(Input::Lost(*peer));
            } else if before < down && after >= down {
                mesh.notify_detector(Input::LinkChanged(*peer));
            } else if before >= suspect && after < before {
                mesh.notify_detector(Input::Resumed(*peer));
            }
        }
        if std::mem::replace(&mut has_allowances, !allowances.is_empty()) || has_allowances {
            mesh.notify_detector(Input::Allowances(allowances));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_this_node_is_no_silence_of_the_peer() {
        let heard = Silence::default().after(CHECK_INTERVAL, Some(7));
        assert_eq!(heard.duration, Duration::ZERO);
        let paused = heard.after(Duration::from_secs(10), Some(7));
        assert_eq!(paused.duration, 2 * CHECK_INTERVAL);
        let silent = paused.after(CHECK_INTERVAL, Some(7));
        assert_eq!(silent.duration, 3 * CHECK_INTERVAL);
        assert_eq!(
            silent.after(CHECK_INTERVAL, Some(8)).duration,
            Duration::ZERO
        );
    }
}
