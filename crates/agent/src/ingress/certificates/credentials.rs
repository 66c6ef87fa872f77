//! The secrets for the DNS provider, and for external account binding.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instant_acme::ExternalAccountKey;
use wharfie_core::ingress::certificates::{ACCOUNT_KEY, CREDENTIALS, Credentials};
use wharfie_core::ingress::{Acme, Settings};

use super::CertificateManager;
use crate::error::AgentError;
use crate::ingress::dns_providers;

/// The key that binds a new account to one at the authority (RFC 8555 section 7.3.4).
pub(super) fn account_key(
    acme: &Acme,
    credentials: &Credentials,
) -> Result<Option<ExternalAccountKey>, String> {
    if acme.account_key_id.is_empty() {
        return Ok(None);
    }
    let text = credentials
        .get(ACCOUNT_KEY)
        .ok_or(format!("the credentials lack {ACCOUNT_KEY}"))?;
    // Authorities hand it out in both alphabets of Base64.
    let text = text
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    let key = URL_SAFE_NO_PAD
        .decode(text)
        .map_err(|_| format!("{ACCOUNT_KEY} is not in Base64"))?;
    Ok(Some(ExternalAccountKey::new(
        acme.account_key_id.clone(),
        &key,
    )))
}

impl CertificateManager {
    /// Checks that new credentials, or else the stored ones, suit the settings.
    pub(in crate::ingress) async fn check_credentials(
        &self,
        settings: &Settings,
        new: Option<&Credentials>,
    ) -> Result<(), AgentError> {
        let stored = self.stored().await;
        let credentials = new.unwrap_or(&stored.credentials);
        if let Some(acme) = &settings.acme {
            account_key(acme, credentials).map_err(|why| {
                AgentError::invalid(why).help("`--acme-credentials FILE` reads them")
            })?;
        }
        let mut providers = settings.dns_providers();
        providers.try_for_each(|provider| dns_providers::check_credentials(provider, credentials))
    }

    /// The stored credentials. `None` while this node cannot decrypt them.
    pub(in crate::ingress) async fn credentials(&self) -> Option<Credentials> {
        let stored = self.stored().await;
        (stored.is_complete || !stored.credentials.is_empty()).then(|| stored.credentials.clone())
    }

    pub(in crate::ingress) async fn store_credentials(
        &self,
        credentials: &Credentials,
    ) -> Result<(), AgentError> {
        let bytes =
            serde_json::to_vec(credentials).map_err(|e| AgentError::internal(e.to_string()))?;
        let content = (!credentials.is_empty()).then_some(&bytes[..]);
        self.secrets
            .store(CREDENTIALS, content, "certificate credentials")
            .await
    }

    /// Ends the pauses after failed orders, since their cause may have been fixed. An authority that `is_other` knows nothing
    /// of the open ones.
    pub(in crate::ingress) async fn retry_failed_orders(
        &self,
        is_other: bool,
    ) -> Result<(), AgentError> {
        for (name, order) in &self.stored().await.orders {
            let is_open = order.retry_at > 0 || !order.url.is_empty();
            if order.failures == 0 && !(is_other && is_open) {
                continue;
            }
            let mut order = order.clone();
            order.failures = 0;
            if is_other {
                order.retry_at = 0;
                order.url.clear();
                order.challenges.clear();
            }
            self.store_order(name, &order).await?;
        }
        Ok(())
    }
}
