//! Wakes a loop whose passes take longer as the cluster grows.

use futures_util::FutureExt;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Like [`Notify`], with a second kind of notification that lets the loop rest first.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    urgent: Notify,
    deferred: Notify,
}

impl Wakeup {
    pub(crate) fn notify_one(&self) {
        self.urgent.notify_one();
    }

    pub(crate) fn notify_deferred(&self) {
        self.deferred.notify_one();
    }

    /// Discards the notifications so far, since the pass that begins covers them.
    pub(crate) fn clear(&self) {
        self.urgent.notified().now_or_never();
        self.deferred.notified().now_or_never();
    }

    pub(crate) async fn notified(&self) {
        self.notified_after(Instant::now()).await;
    }

    /// Waits for a notification. A deferred one counts only from `rested` on.
    pub(crate) async fn notified_after(&self, rested: Instant) {
        let deferred = async {
            tokio::time::sleep_until(rested).await;
            self.deferred.notified().await;
        };
        tokio::select! {
            () = self.urgent.notified() => {}
            () = deferred => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_deferred_notification_waits_for_the_rest() {
        let wakeup = Wakeup::default();
        let rested = Instant::now() + Duration::from_secs(1);
        wakeup.notify_deferred();
        wakeup.notify_one();
        wakeup.notified_after(rested).await;
        assert!(Instant::now() < rested);
        wakeup.notified_after(rested).await;
        assert!(Instant::now() >= rested);
    }
}
