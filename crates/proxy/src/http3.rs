//! UDP ports for HTTP/3.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use h3::error::Code;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    Endpoint, EndpointConfig, Incoming, ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;

use crate::client::MAX_STREAMS;
use crate::upstream::WINDOW_BYTES;

/// A connection ends after this time without a packet of the client.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Pause after a failed attempt to open a port.
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time in which a former process frees its port. After that it belongs to another program, which must not lose it when it
/// starts again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the open requests of a port that is closed. The process that takes over waits for the port.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between the announcement that a connection ends, and its end.
pub(crate) const GOAWAY_GRACE: Duration = Duration::from_secs(1);

/// The settings of all connections.
pub(crate) fn server_config(tls: rustls::ServerConfig) -> io::Result<ServerConfig> {
    let tls = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(MAX_STREAMS.into())
        .stream_receive_window(WINDOW_BYTES.into())
        .receive_window((4 * WINDOW_BYTES).into())
        .send_window((4 * WINDOW_BYTES).into())
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().map_err(io::Error::other)?))
        // Responses may pause for longer.
        .keep_alive_interval(Some(IDLE_TIMEOUT / 3));
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

fn open(address: SocketAddr, config: &ServerConfig) -> io::Result<Endpoint> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.cloexec(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    let config = Some(config.clone());
    let runtime = Arc::new(TokioRuntime);
    Endpoint::new(EndpointConfig::default(), config, socket.into(), runtime)
}

/// Passes each connection that arrives at an address to `serve`, until `stopped` has no sender any more. Ends earlier if
/// another program has the port. `is_open` tells whether clients can use it.
pub(crate) async fn listen(
    address: SocketAddr,
    config: &ServerConfig,
    is_open: &AtomicBool,
    mut stopped: watch::Receiver<()>,
    mut serve: impl FnMut(Incoming),
) {
    let started = Instant::now();
    let endpoint = loop {
        match open(address, config) {
            Ok(endpoint) => break endpoint,
            Err(error) if started.elapsed() > OPEN_TIMEOUT => {
                tracing::warn!(%address, %error, "there is no HTTP/3, since the UDP port cannot be opened");
                return;
            }
            Err(_) => {}
        }
        tokio::select! {
            () = tokio::time::sleep(OPEN_RETRY_DELAY) => {}
            _ = stopped.changed() => return,
        }
    };
    is_open.store(true, Relaxed);
    loop {
        tokio::select! {
            incoming = endpoint.accept() => match incoming {
                Some(incoming) => serve(incoming),
                None => break,
            },
            _ = stopped.changed() => break,
        }
    }
    is_open.store(false, Relaxed);
    endpoint.set_server_config(None);
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
    let code = VarInt::from_u64(Code::H3_NO_ERROR.value()).unwrap_or_default();
    endpoint.close(code, b"");
}
