//! One order of a certificate by ACME. Each step is stored before the next one, so that another node can finish it.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    Identifier, KeyAuthorization, NewOrder, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, KeyPair};
use tracing::info;
use wharfie_core::ingress::certificates::{Challenge, Order};
use wharfie_time::Millis;

use super::CertificateManager;
use super::dns::Provider;
use crate::context::now;
use crate::error::AgentError;
use crate::ingress::dns_providers::ProviderError;

/// Time that the authority has to check a name, and to issue the certificate.
const AUTHORITY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(120));

/// Longest `Retry-After` that is followed. The limits of Let's Encrypt last a week.
const MAX_RETRY_MS: Millis = 7 * 24 * 3_600_000;

/// Why there is no certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum OrderError {
    /// The authority did not answer or wants another attempt, or this node cannot store the order. It is
    /// continued soon.
    #[error("{0}")]
    Delayed(String),
    /// The same, but not before this time.
    #[error("{0}")]
    Busy(String, Millis),
    /// The authority does not know the account any more. The next attempt creates one.
    #[error("the certificate authority no longer knows the cluster's ACME account")]
    NoAccount,
    /// The authority refuses. It counts refusals, so the next order waits longer.
    #[error("{0}")]
    Refused(String),
}

impl OrderError {
    /// The error of a server that may have named a time for the next attempt.
    pub(super) fn busy(why: String, retry_at: Option<Millis>) -> Self {
        match retry_at {
            Some(at) => Self::Busy(why, at.min(now() + MAX_RETRY_MS)),
            None => Self::Delayed(why),
        }
    }
}

/// Whether a problem has one of the types of RFC 8555 section 6.7.
pub(super) fn has_type(problem: &Problem, name: &str) -> bool {
    let kind = problem.r#type.as_deref();
    kind.and_then(|kind| kind.rsplit(':').next()) == Some(name)
}

impl From<Error> for OrderError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) if has_type(&problem, "accountDoesNotExist") => Self::NoAccount,
            // An authority may reject any nonce (RFC 8555 section 6.5), and the library tries only three.
            Error::Api(problem) if has_type(&problem, "badNonce") => Self::Delayed(
                "the certificate authority rejected several nonces in a row".to_owned(),
            ),
            Error::Api(problem) => {
                let detail = problem.detail.clone().or_else(|| problem.r#type.clone());
                let more = problem.subproblems.iter().filter_map(|p| p.detail.clone());
                let all: Vec<String> = detail.into_iter().chain(more).collect();
                if has_type(&problem, "serverInternal") || has_type(&problem, "rateLimited") {
                    Self::Delayed(all.join("; "))
                } else {
                    Self::Refused(all.join("; "))
                }
            }
            Error::Timeout(next) => {
                let pause = next.map(|at| {
                    wharfie_time::millis(at.saturating_duration_since(std::time::Instant::now()))
                });
                Self::busy(
                    "the certificate authority has not finished yet".to_owned(),
                    pause.map(|ms| now() + ms),
                )
            }
            Error::Other(why) => why
                .downcast()
                .map_or_else(|why| Self::Delayed(why.to_string()), |own| *own),
            other => Self::Refused(other.to_string()),
        }
    }
}

impl From<rcgen::Error> for OrderError {
    fn from(error: rcgen::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<ProviderError> for OrderError {
    fn from(error: ProviderError) -> Self {
        match error {
            ProviderError::Delayed(why) => Self::Delayed(why),
            ProviderError::Busy(why, until) => Self::busy(why, Some(until)),
            ProviderError::Refused(why) => Self::Refused(why),
        }
    }
}

impl From<AgentError> for OrderError {
    fn from(failure: AgentError) -> Self {
        Self::Delayed(failure.text())
    }
}

/// The answer to a request for which a new order is the way out. A rejected nonce and a busy or absent authority stay
/// errors: they say nothing about the request.
fn unless_refused<T>(answer: Result<T, Error>) -> Result<Option<T>, OrderError> {
    match answer {
        Err(Error::Api(problem)) if has_type(&problem, "badNonce") => {
            Err(Error::Api(problem).into())
        }
        Err(Error::Other(why)) if why.is::<OrderError>() => Err(Error::Other(why).into()),
        answer => Ok(answer.ok()),
    }
}

/// The certificate that answers a TLS-ALPN-01 challenge (RFC 8737).
fn challenge_certificate(name: &str, answer: &KeyAuthorization) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([name.to_owned()])?;
    let extension = CustomExtension::new_acme_identifier(answer.digest().as_ref());
    params.custom_extensions.push(extension);
    Ok(format!(
        "{}{}",
        params.self_signed(&key)?.pem(),
        key.serialize_pem()
    ))
}

impl CertificateManager {
    /// Begins an order, or continues it. Returns the certificate with its issuers, in PEM format. `dns` has the provider,
    /// and whether it also proves names that are no wildcards.
    pub(super) async fn obtain(
        &self,
        name: &str,
        order: &mut Order,
        (account, replaces): (&Account, Option<CertificateIdentifier<'_>>),
        dns: (&Provider<'_>, bool),
    ) -> Result<String, OrderError> {
        if order.key.is_empty() {
            let key = KeyPair::generate()?;
            order.key = key.serialize_pem();
            self.store_order(name, order).await?;
        }
        let mut begun = if order.url.is_empty() {
            None
        } else {
            unless_refused(account.order(order.url.clone()).await)?
        };
        if let Some(known) = &mut begun
            && known.state().status == OrderStatus::Invalid
        {
            begun = None;
        }
        let mut remote = match begun {
            Some(known) => known,
            None => {
                let identifiers = [Identifier::Dns(name.to_owned())];
                let plain = NewOrder::new(&identifiers);
                let renewed = match replaces {
                    Some(id) => {
                        let renewal = NewOrder::new(&identifiers).replaces(id);
                        unless_refused(account.new_order(&renewal).await)?
                    }
                    None => None,
                };
                let new = match renewed {
                    Some(new) => new,
                    // The authority may not know the former certificate any more.
                    None => account.new_order(&plain).await?,
                };
                order.url = new.url().to_owned();
                self.store_order(name, order).await?;
                info!(name, url = order.url, "a certificate is ordered");
                new
            }
        };
        if remote.state().status == OrderStatus::Pending {
            self.prove(name, order, &mut remote, dns).await?;
        }
        if remote.state().status == OrderStatus::Ready {
            let key = KeyPair::from_pem(&order.key)?;
            let mut params = CertificateParams::new([name.to_owned()])?;
            params.distinguished_name = DistinguishedName::new();
            let request = params.serialize_request(&key)?;
            remote.finalize_csr(request.der()).await?;
        }
        Ok(remote.poll_certificate(&AUTHORITY).await?)
    }

    /// Proves to the authority that the cluster controls a name.
    async fn prove(
        &self,
        name: &str,
        order: &mut Order,
        remote: &mut instant_acme::Order,
        (dns, prefers_dns): (&Provider<'_>, bool),
    ) -> Result<(), OrderError> {
        // The ports may have changed since the order became due.
        let settings = self.context.ingress_settings().unwrap_or_default();
        let is_wildcard = name.starts_with("*.");
        let record = if is_wildcard || prefers_dns {
            dns.record_name(name).await?
        } else {
            None
        };
        let wanted = match (&record, settings.http) {
            (Some(_), _) => ChallengeType::Dns01,
            _ if is_wildcard => return Err(dns.lacks(name)),
            (_, 0) => ChallengeType::TlsAlpn01,
            _ if settings.acme.is_some_and(|acme| acme.prefers_tls) => ChallengeType::TlsAlpn01,
            _ => ChallengeType::Http01,
        };
        order.challenges.clear();
        let mut authorizations = remote.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let challenge = authorization.challenge(wanted.clone());
            let challenge = challenge.ok_or_else(|| {
                let why =
                    "the certificate authority offers no supported ACME challenge for this name";
                OrderError::Refused(why.to_owned())
            })?;
            let answer = challenge.key_authorization();
            order.challenges.push(match wanted {
                ChallengeType::Dns01 => Challenge::Dns(answer.dns_value()),
                ChallengeType::TlsAlpn01 => Challenge::Tls(challenge_certificate(name, &answer)?),
                _ => Challenge::Http(challenge.token.clone(), answer.as_str().to_owned()),
            });
        }
        self.publish(name, order, record.map(|record| (dns, record)))
            .await?;
        let mut authorizations = remote.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            // An earlier attempt may have started the validation.
            if let Some(mut challenge) = authorization.challenge(wanted.clone())
                && challenge.status == ChallengeStatus::Pending
            {
                challenge.set_ready().await?;
            }
        }
        let ready = remote.poll_ready(&AUTHORITY).await;
        if matches!(ready, Ok(OrderStatus::Ready)) {
            return Ok(());
        }
        // The order only says that it failed; the reason stands with the challenge.
        let mut authorizations = remote.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let state = authorization.refresh().await?;
            let why = state.challenges.iter().find_map(|c| c.error.clone());
            if let Some(why) = why {
                return Err(Error::Api(why).into());
            }
        }
        let refused = OrderError::Refused("the certificate authority refused the order".to_owned());
        Err(ready.map_or_else(OrderError::from, |_| refused))
    }

    /// Stores the challenges, and returns when the authority will get the answers that it asks for.
    async fn publish(
        &self,
        name: &str,
        order: &mut Order,
        record: Option<(&Provider<'_>, String)>,
    ) -> Result<(), OrderError> {
        for challenge in order.challenges.clone() {
            let (Challenge::Dns(value), Some((dns, record))) = (&challenge, &record) else {
                self.store_order(name, order).await?;
                self.await_answers(name, &challenge).await;
                continue;
            };
            // Noted first, so that another node can remove it.
            let noted = (record.clone(), value.clone());
            if !order.records.contains(&noted) {
                order.records.push(noted);
            }
            self.store_order(name, order).await?;
            dns.set(record, value, true).await?;
            dns.await_record(record, value).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(name: &str) -> Error {
        let kind = format!("urn:ietf:params:acme:error:{name}");
        let problem = serde_json::json!({"type": kind, "detail": "no"});
        Error::Api(serde_json::from_value(problem).unwrap())
    }

    #[test]
    fn a_rejected_nonce_delays_an_order_and_does_not_end_it() {
        let delayed = OrderError::from(problem("badNonce"));
        assert!(matches!(delayed, OrderError::Delayed(_)), "{delayed:?}");
        assert_eq!(unless_refused::<()>(Err(problem("badNonce"))), Err(delayed));
        let refused = OrderError::from(problem("unauthorized"));
        assert_eq!(refused, OrderError::Refused("no".to_owned()));
        assert_eq!(unless_refused::<()>(Err(problem("malformed"))), Ok(None));
        let ignored = Error::Other("replaces field mismatch".into());
        assert_eq!(unless_refused::<()>(Err(ignored)), Ok(None));
        let busy = OrderError::Busy("later".to_owned(), 7);
        assert_eq!(
            unless_refused::<()>(Err(Error::Other(busy.clone().into()))),
            Err(busy)
        );
        let unknown = OrderError::from(problem("accountDoesNotExist"));
        assert_eq!(unknown, OrderError::NoAccount);
    }
}
