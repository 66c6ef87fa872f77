//! TLS between nodes. Each node authenticates with its Ed25519 key as a raw public key (RFC 7250)
//! instead of a certificate. TLS only proves which node the peer is. The peer policy decides
//! whether it may connect.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, NamedGroup,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

use crate::id::PeerId;

/// Prefix of an Ed25519 private key of 32 bytes in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
/// Prefix of an Ed25519 public key of 32 bytes (RFC 8410, section 4).
const SPKI_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// This node's TLS credentials.
#[derive(Debug)]
pub(super) struct Keys {
    /// The node that the key identifies.
    pub(super) node: PeerId,
    own: Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
}

impl Keys {
    /// Creates the credentials from the private key.
    ///
    /// # Errors
    /// The TLS library refuses the key.
    pub(super) fn new(secret: [u8; 32]) -> Result<Self, Error> {
        let mut pkcs8 = PKCS8_PREFIX.to_vec();
        pkcs8.extend(secret);
        let key = any_eddsa_type(&PrivatePkcs8KeyDer::from(pkcs8))?;
        let public = key.public_key();
        let public = public.ok_or_else(|| Error::General("no public key".to_owned()))?;
        let node = node_of(&public).ok_or(CertificateError::BadEncoding)?;
        let shown = CertificateDer::from(public.to_vec());
        #[expect(
            deprecated,
            reason = "no post-quantum key exchange: see ARCHITECTURE.md"
        )]
        let mut provider = rustls::crypto::ring::default_provider();
        // It prefers P-384, which is much slower in `ring`. A node makes one with each other node when it starts.
        provider
            .kx_groups
            .sort_by_key(|group| group.name() != NamedGroup::X25519);
        Ok(Self {
            node,
            own: Arc::new(CertifiedKey::new(vec![shown], key)),
            provider: Arc::new(provider),
        })
    }

    /// TLS configuration for a connection to one peer.
    pub(super) fn client(&self, peer: PeerId, protocol: &[u8]) -> Result<ClientConfig, Error> {
        let verifier = Arc::new(Verifier(Some(peer), Arc::clone(&self.provider)));
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&self.own),
            )));
        config.alpn_protocols = vec![protocol.to_vec()];
        // No session resumption, so that both sides prove their keys every time.
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// TLS configuration for incoming connections.
    pub(super) fn server(&self, protocols: &[&[u8]]) -> Result<ServerConfig, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(Verifier(None, Arc::clone(&self.provider))))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
                Arc::clone(&self.own),
            )));
        config.alpn_protocols = protocols.iter().map(|p| p.to_vec()).collect();
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// The node that a public key identifies.
pub(super) fn node_of(shown: &[u8]) -> Option<PeerId> {
    let key = shown.strip_prefix(&SPKI_PREFIX)?;
    key.try_into().ok().map(PeerId)
}

/// Verifies that a peer holds the private key of the public key it presents, and that it is the
/// expected peer, if one is given.
#[derive(Debug)]
struct Verifier(Option<PeerId>, Arc<CryptoProvider>);

impl Verifier {
    fn check_key(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        let node = node_of(shown).ok_or(CertificateError::BadEncoding)?;
        match self.0 {
            Some(called) if called != node => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            _ => Ok(()),
        }
    }

    fn verify_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(shown.as_ref());
        let known = &self.1.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key, by, known)
    }
}

/// TLS 1.2 is not supported. QUIC requires TLS 1.3 (RFC 9001, section 4.2).
fn too_old() -> Error {
    PeerIncompatible::ServerDoesNotSupportTls12Or13.into()
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(end_entity)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(end_entity)
            .map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
