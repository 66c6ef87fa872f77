//! Servers that reply with the client's address and their own name.

use std::fs::File;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use wharfie_lab::Machine;

use crate::cluster::Node;

/// Default port of a [`UdpEcho`].
pub(crate) const UDP_PORT: u16 = 9000;

/// Defines an HTTP server as `*serve` in a compose file. Its page `/cgi-bin/who` holds the client's address
/// and the server's host name. The argument ends the server's shell script.
macro_rules! http_echo_service {
    ($ends:literal) => {
        concat!(
            "
x-serve: &serve
  image: busybox
  init: true
  stop_grace_period: 0s
  command:
    - sh
    - -c
    - |
      mkdir -p /w/cgi-bin
      cat >/w/cgi-bin/who <<'END'
      #!/bin/sh
      printf 'Content-Type: text/plain\\r\\n\\r\\n%s %s\\n' $$REMOTE_ADDR $$(hostname)
      END
      chmod +x /w/cgi-bin/who
      ",
            $ends,
            "\n"
        )
    };
}
pub(crate) use http_echo_service;

/// Asks that HTTP server. Returns the server's name and the client address that it saw.
pub(crate) fn ask_http(
    from: &Machine,
    at: impl Into<IpAddr>,
    port: u16,
) -> Result<(String, String)> {
    let at = at.into();
    let (status, reply) = from.http_get(&format!("http://{at}:{port}/cgi-bin/who"))?;
    ensure!(status == 200, "{status}: {reply}");
    let mut words = reply.split_whitespace().map(str::to_owned);
    let client = words.next().context("no client address in the reply")?;
    let client = client.trim_start_matches("[::ffff:").trim_end_matches(']');
    Ok((
        words.next().context("no server name in the reply")?,
        client.to_owned(),
    ))
}

/// The network namespace of a node's container.
fn network_namespace(node: &Node, container: &str) -> Result<File> {
    let engine = node.host.engine();
    let observed = engine.api("GET", &format!("/containers/{container}/json"), None)?;
    let pid = observed["State"]["Pid"].as_u64();
    let pid = pid
        .filter(|p| *p != 0)
        .context("the container does not run")?;
    Ok(File::open(format!("/proc/{pid}/ns/net"))?)
}

/// Runs a function in the network namespace of a node's container.
pub(crate) fn in_container_network<T: Send + 'static>(
    node: &Node,
    container: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    in_network(network_namespace(node, container)?, work)
}

/// A UDP socket in the network namespace of a node's host.
pub(crate) fn udp_socket_on(node: &Node) -> Result<UdpSocket> {
    in_network(File::open(node.host.machine().namespace_file())?, || {
        bind_udp(0)
    })?
}

fn in_network<T: Send + 'static>(
    namespace: File,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    let done = std::thread::spawn(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(work())
    });
    done.join().expect("the function does not panic")
}

fn bind_udp(port: u16) -> Result<UdpSocket> {
    let socket = UdpSocket::bind(("::", port)).or_else(|_| UdpSocket::bind(("0.0.0.0", port)))?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    Ok(socket)
}

/// A UDP socket in the network namespace of a node's container.
pub(crate) fn udp_socket_in(node: &Node, container: &str) -> Result<UdpSocket> {
    in_container_network(node, container, || bind_udp(0))?
}

/// A UDP server in the network namespace of a node's container. It replies with the client's address and the
/// container's name.
pub(crate) struct UdpEcho {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl UdpEcho {
    pub(crate) fn start(node: &Node, container: &str, port: u16) -> Result<Self> {
        let socket = in_container_network(node, container, move || bind_udp(port))??;
        let stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&stopped);
        let name = container.to_owned();
        let thread = std::thread::spawn(move || {
            let mut request = [0; 100];
            while !stop.load(Ordering::Relaxed) {
                if let Ok((_, sender)) = socket.recv_from(&mut request) {
                    let reply = format!("{} {name}", sender.ip().to_canonical());
                    let _ = socket.send_to(reply.as_bytes(), sender);
                }
            }
        });
        Ok(Self {
            stopped,
            thread: Some(thread),
        })
    }
}

impl Drop for UdpEcho {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
