//! One order of a certificate by ACME. Each step is stored before the next one, so that another node can finish it.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    Identifier, KeyAuthorization, NewOrder, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, KeyPair};
use tracing::info;
use wharfie_core::ingress::certificates::{Challenge, Order};

use super::CertificateManager;
use crate::error::AgentError;
use crate::error::ErrorKind;

/// Time that the authority has to check a name, and to issue the certificate.
const AUTHORITY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(120));

/// Why there is no certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum OrderError {
    /// The authority did not answer or wants another attempt, or this node cannot store the order. It is
    /// continued soon.
    #[error("{0}")]
    Delayed(String),
    /// The authority does not know the account any more. The next attempt creates one.
    #[error("the certificate authority no longer knows the cluster's ACME account")]
    NoAccount,
    /// The authority refuses. It counts refusals, so the next order waits longer.
    #[error("{0}")]
    Refused(String),
}

/// Whether a problem has one of the types of RFC 8555 section 6.7.
fn has_type(problem: &Problem, name: &str) -> bool {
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
                Self::Refused(all.join("; "))
            }
            Error::Timeout(_) => {
                Self::Delayed("the certificate authority did not finish in time".to_owned())
            }
            Error::Other(why) => Self::Delayed(why.to_string()),
            other => Self::Refused(other.to_string()),
        }
    }
}

impl From<rcgen::Error> for OrderError {
    fn from(error: rcgen::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<AgentError> for OrderError {
    fn from(failure: AgentError) -> Self {
        Self::Delayed(failure.text())
    }
}

/// The answer to a request for which a new order is the way out. A rejected nonce stays an error: it says nothing about
/// the request.
fn unless_refused<T>(answer: Result<T, Error>) -> Result<Option<T>, OrderError> {
    match answer {
        Err(Error::Api(problem)) if has_type(&problem, "badNonce") => {
            Err(Error::Api(problem).into())
        }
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

/// The way to prove that the cluster controls a name. Only DNS records prove it for all names below one.
fn challenge_type(name: &str, http_port: u16) -> ChallengeType {
    match (name.starts_with("*."), http_port) {
        (true, _) => ChallengeType::Dns01,
        (_, 0) => ChallengeType::TlsAlpn01,
        _ => ChallengeType::Http01,
    }
}

impl CertificateManager {
    /// Begins an order, or continues it. Returns the certificate with its issuers, in PEM format.
    pub(super) async fn obtain(
        &self,
        name: &str,
        order: &mut Order,
        (account, replaces): (&Account, Option<CertificateIdentifier<'_>>),
    ) -> Result<String, OrderError> {
        if order.key.is_empty() {
            let key = KeyPair::generate()?;
            order.key = key.serialize_pem();
            self.store_order(name, order).await?;
        }
        let mut begun = match order.url.is_empty() {
            true => None,
            false => unless_refused(account.order(order.url.clone()).await)?,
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
            self.prove(name, order, &mut remote).await?;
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
    ) -> Result<(), OrderError> {
        // The ports may have changed since the order became due.
        let settings = self.context.ingress_settings().unwrap_or_default();
        let wanted = challenge_type(name, settings.http);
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
        self.store_order(name, order).await?;
        self.publish(name, order).await?;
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

    /// Returns when the nodes give the answers that the authority will ask for.
    async fn publish(&self, name: &str, order: &Order) -> Result<(), OrderError> {
        for challenge in &order.challenges {
            if let Challenge::Dns(value) = challenge {
                let set = self.zone.set_challenge(name, Some(value)).await;
                set.map_err(|e| match e.kind {
                    // The name is not in the cluster's zone, which only people can change.
                    ErrorKind::Invalid => OrderError::Refused(e.text()),
                    _ => OrderError::from(e),
                })?;
            }
            self.await_answers(name, challenge).await;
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
        let unknown = OrderError::from(problem("accountDoesNotExist"));
        assert_eq!(unknown, OrderError::NoAccount);
    }
}
