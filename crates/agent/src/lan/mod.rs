//! LAN addresses: each service, or each task, can have an address on the LAN. This node assigns the addresses
//! that it holds to its devices, redirects their traffic to tasks, and announces them to the neighbours.

mod allocate;
mod desired;
mod kernel;
mod listener;
mod page;
mod reconciler;
mod routes;
mod rules;
mod state;
mod table;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::watch;

use crate::context::Context;
use crate::network::NetworkManager;
use crate::zone::ZoneManager;
use state::LanState;

pub(crate) use reconciler::{extend_for_shutdown, reconcile};
pub(crate) use routes::routes as api;

/// Manages the LAN addresses of this node.
pub(crate) struct LanManager {
    pub(crate) context: Arc<Context>,
    networks: Arc<NetworkManager>,
    zone: Arc<ZoneManager>,
    /// What this node observes on the LAN.
    state: LanState,
    /// Where the index page is, if it needs the proxy to be reached.
    pub(crate) index_page: watch::Sender<Option<SocketAddr>>,
}

impl LanManager {
    /// Creates a manager that holds no addresses yet.
    pub(crate) fn new(networks: Arc<NetworkManager>, zone: Arc<ZoneManager>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(&networks.context),
            networks,
            zone,
            state: LanState::default(),
            index_page: watch::Sender::default(),
        })
    }

    fn set_index_page(&self, page: Option<SocketAddr>) {
        if self.index_page.send_replace(page) != page {
            self.context.notify.ingress.notify_one();
        }
    }
}
