//! Signals that the user sends to this process.

use std::future::poll_fn;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};
use wharfie_client::failure::Failure;

/// Receives signals, such as Ctrl-C and SIGTERM, in place of their default action.
pub(crate) struct Interrupts(Vec<(&'static str, Signal)>);

impl Interrupts {
    /// Receives SIGINT and SIGTERM. From now on they no longer end the process.
    pub(crate) fn listen() -> Result<Self, Failure> {
        Self::listen_to(&[
            ("SIGINT", SignalKind::interrupt()),
            ("SIGTERM", SignalKind::terminate()),
        ])
    }

    /// Like [`Interrupts::listen`], for every signal that users commonly send.
    pub(crate) fn listen_to_all() -> Result<Self, Failure> {
        Self::listen_to(&[
            ("SIGINT", SignalKind::interrupt()),
            ("SIGTERM", SignalKind::terminate()),
            ("SIGHUP", SignalKind::hangup()),
            ("SIGQUIT", SignalKind::quit()),
            ("SIGUSR1", SignalKind::user_defined1()),
            ("SIGUSR2", SignalKind::user_defined2()),
            ("SIGALRM", SignalKind::alarm()),
        ])
    }

    fn listen_to(kinds: &[(&'static str, SignalKind)]) -> Result<Self, Failure> {
        let each = kinds.iter().map(|(name, kind)| Ok((*name, signal(*kind)?)));
        Ok(Self(each.collect::<std::io::Result<_>>()?))
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) {
        self.next_name().await;
    }

    /// Waits for the next signal and returns its name. Cancel safe.
    pub(crate) async fn next_name(&mut self) -> &'static str {
        poll_fn(|context| {
            for (name, signal) in &mut self.0 {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(*name);
                }
            }
            Poll::Pending
        })
        .await
    }
}
