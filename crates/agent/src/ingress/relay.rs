//! Requests of the proxy to its agent: to wake a service, or to connect to a task or an ambassador of another node
//! ([`wharfie_edge::relay`]).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};
use tracing::debug;
use wharfie_edge::relay::{self, Relay};
use wharfie_spawn::spawn;

use super::IngressManager;
use crate::context::ServiceName;
use crate::network::NetworkManager;

const WAKE: &str = "wake";
/// Pause after a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

impl IngressManager {
    pub(super) fn relay_socket(&self) -> PathBuf {
        self.context
            .settings
            .borrow()
            .socket
            .with_extension("relay")
    }

    /// The request that wakes a service.
    pub(super) fn wake_request(&self, (stack, service): &ServiceName) -> Relay {
        Relay {
            socket: self.relay_socket(),
            request: format!("{WAKE} {stack}/{service}"),
        }
    }

    /// Opens the socket for the proxy's requests, and serves it until the agent stops.
    pub(super) fn listen_to_proxy(&self) -> io::Result<()> {
        let path = self.relay_socket();
        // A previous agent may have left its socket.
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        let networks = Arc::clone(&self.networks);
        spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let networks = Arc::clone(&networks);
                spawn(async move {
                    if let Err(error) = serve_proxy(&networks, stream).await {
                        debug!(%error, "a request of the proxy failed");
                    }
                });
            }
        });
        Ok(())
    }
}

async fn serve_proxy(networks: &NetworkManager, mut proxy: UnixStream) -> io::Result<()> {
    if proxy.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let (verb, target) = relay::read_request(&mut proxy).await?;
    if verb == wharfie_proxy::RelayedTask::VERB {
        return super::relayed_tasks::relay(networks, proxy, &target).await;
    }
    if verb != WAKE {
        return networks.ambassadors.relay(proxy, &verb, &target).await;
    }
    let service = networks
        .context
        .pod_owner(&target)
        .ok_or(io::ErrorKind::NotFound)?;
    networks.sleepers.wake(&service).await;
    relay::accept(&mut proxy).await
}
