//! Wakes a loop whose passes take longer as the cluster grows.

use futures_util::FutureExt;
use tokio::sync::Notify;
use tokio::time::Instant;
use wharfie_core::network::interest::Urgency;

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

    /// Discards the notifications so far, since the pass that begins covers them. Returns whether one was urgent.
    pub(crate) fn clear(&self) -> bool {
        self.deferred.notified().now_or_never();
        self.urgent.notified().now_or_never().is_some()
    }

    pub(crate) async fn notified(&self) {
        self.notified_after(Instant::now()).await;
    }

    /// Waits for a notification. A deferred one counts only from `rested` on.
    pub(crate) async fn notified_after(&self, rested: Instant) -> Urgency {
        let deferred = async {
            tokio::time::sleep_until(rested).await;
            self.deferred.notified().await;
        };
        tokio::select! {
            biased;
            () = self.urgent.notified() => Urgency::Now,
            () = deferred => Urgency::Later,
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
        assert_eq!(wakeup.notified_after(rested).await, Urgency::Now);
        assert!(Instant::now() < rested);
        assert_eq!(wakeup.notified_after(rested).await, Urgency::Later);
        assert!(Instant::now() >= rested);
    }
}
