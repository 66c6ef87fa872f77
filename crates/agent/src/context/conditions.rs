//! Stored conditions: events that stay until they are acknowledged, and receivers that refuse. All nodes list them, also
//! after a restart.

use tracing::warn;
use wharfie_core::condition::{Condition, Subject};
use wharfie_core::notifications::{ADDRESS_SECRET, Alert, Receiver};
use wharfie_core::origin::how_to_redeploy;

use super::{Context, Puts, now};
use crate::error::AgentError;
use crate::kinds::{ALERT, CONDITION, DEPLOYMENT, RECEIVER, SECRET};

impl Context {
    /// The end of a fix that changes the files of a stack.
    pub(crate) fn how_to_redeploy(&self, stack: &str) -> &'static str {
        how_to_redeploy(self.cache.objects.of(&DEPLOYMENT).contains_key(stack))
    }

    /// Stores a condition that begins now, in place of one with the same name. What it reports has happened anyway, so a
    /// failure is only logged.
    pub(crate) async fn raise(&self, name: String, condition: Condition) {
        self.put_or_warn(vec![CONDITION.put(name, &condition.since(now()))])
            .await;
    }

    /// Deletes the stored condition with a name, if there is one.
    pub(crate) async fn resolve(&self, name: &str) {
        if self.cache.objects.of(&CONDITION).contains_key(name) {
            self.put_or_warn(vec![CONDITION.delete(name)]).await;
        }
    }

    /// Passes an event that is no problem to the receivers that have asked for it.
    pub(crate) async fn announce(&self, event: Condition) {
        let (receivers, event) = (self.cache.objects.of(&RECEIVER), event.since(now()));
        if receivers.values().any(|r| r.filter.accepts_kind(&event)) {
            self.put_or_warn(vec![ALERT.put(event.key(), &Alert::of_event(event))])
                .await;
        }
    }

    /// Stores and sends objects about conditions. A failure is only logged.
    pub(crate) async fn put_or_warn(&self, puts: Puts) {
        match self.put_cached(puts, "condition").await {
            Ok(records) => self.nodes.send_records(records),
            Err(e) => warn!("a condition cannot be stored: {}", e.text()),
        }
    }

    /// Deletes the receivers that pass a test, with their secrets and conditions.
    pub(crate) async fn remove_receivers(
        &self,
        is_meant: impl Fn(&str, &Receiver) -> bool,
    ) -> Result<(), AgentError> {
        let receivers = self.cache.objects.of(&RECEIVER);
        let removed = Vec::from_iter(receivers.iter().filter(|(name, r)| is_meant(name, r)));
        let mut puts = Puts::new();
        for (name, _) in &removed {
            puts.push(RECEIVER.delete(*name));
            puts.push(SECRET.delete(format!("{ADDRESS_SECRET}{name}")));
            puts.push(CONDITION.delete(refusal_of(name)));
        }
        if removed.len() == receivers.len() {
            puts.extend(
                self.cache
                    .objects
                    .of(&ALERT)
                    .keys()
                    .map(|key| ALERT.delete(key)),
            );
        }
        let records = self.put_cached(puts, "notify rm").await?;
        if !records.is_empty() {
            self.nodes.replicate_to_all(records).await;
        }
        Ok(())
    }
}

/// Name of the stored condition that says why a receiver refuses.
pub(crate) fn refusal_of(receiver: &str) -> String {
    Subject::Receiver(receiver.to_owned()).to_string()
}
