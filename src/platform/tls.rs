//! Mutual TLS between nodes. Each node authenticates with its identity key.
//!
//! 1. Both sides present a raw Ed25519 public key instead of a certificate (RFC 7250), and prove
//!    that they hold the private key. A node's id is derived from its key, so each side knows which
//!    node the other is.
//! 2. Session resumption is disabled, because a resumed session would skip the proof of the private
//!    key.
//! 3. The node's own key is read for each connection, because it can be rotated.

use std::fmt;
use std::sync::Arc;

use gossip_cdn_model::{NodeId, PublicKey};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};

use crate::stream::Stream;

/// The name of HTTP/1.1 in a TLS handshake.
pub const HTTP: &[u8] = b"http/1.1";
/// What stands before the 32 bytes of an Ed25519 public key in its DER form (RFC 8410 section 4).
const PUBLIC: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];
/// What stands before the 32 bytes of an Ed25519 seed in its DER form (RFC 8410 section 7).
const SECRET: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The key of this node, as it is when it is asked for.
#[derive(Clone)]
pub struct OwnKey(Arc<dyn Fn() -> [u8; 32] + Send + Sync>);

impl OwnKey {
    /// `seed` returns the Ed25519 seed of this node.
    pub fn new(seed: impl Fn() -> [u8; 32] + Send + Sync + 'static) -> Self {
        Self(Arc::new(seed))
    }

    /// The public half; `None` only if ring cannot use the key.
    pub fn public(&self) -> Option<PublicKey> {
        key_in(self.certified()?.cert.first()?)
    }

    /// The settings with which this node answers others.
    pub fn server(&self) -> ServerConfig {
        let provider = Arc::new(provider());
        let others = Arc::new(AnyNode(provider.signature_verification_algorithms));
        let versions =
            ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let known = versions
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(others);
        let mut config = known.with_cert_resolver(Arc::new(self.clone()));
        config.send_tls13_tickets = 0;
        config
    }

    /// The settings with which this node calls others.
    pub fn client(&self) -> ClientConfig {
        let provider = Arc::new(provider());
        let others = Arc::new(AnyNode(provider.signature_verification_algorithms));
        let versions =
            ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let known = versions
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(others);
        let mut config = known.with_client_cert_resolver(Arc::new(self.clone()));
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        config
    }

    fn certified(&self) -> Option<Arc<CertifiedKey>> {
        let secret = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(
            [&SECRET[..], &(self.0)()].concat(),
        ))
        .ok()?;
        let public = CertificateDer::from(secret.public_key()?.to_vec());
        Some(Arc::new(CertifiedKey::new(vec![public], secret)))
    }
}

impl fmt::Debug for OwnKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnKey").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for OwnKey {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

impl ResolvesClientCert for OwnKey {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Whether the signature of a handshake is valid.
type Verdict = Result<HandshakeSignatureValid, Error>;

/// Accepts every Ed25519 key whose secret the other end has.
#[derive(Debug)]
struct AnyNode(WebPkiSupportedAlgorithms);

impl AnyNode {
    fn verify(
        &self,
        said: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verdict {
        verify_tls13_signature_with_raw_key(
            said,
            &SubjectPublicKeyInfoDer::from(key.as_ref()),
            signed,
            &self.0,
        )
    }
}

/// Nodes speak TLS 1.3 only, so there is no signature of an older version.
fn outdated() -> Error {
    Error::General("received a TLS 1.2 signature on a TLS 1.3 connection".to_owned())
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        key_in(key)
            .map(|_| ServerCertVerified::assertion())
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict {
        Err(outdated())
    }

    fn verify_tls13_signature(
        &self,
        said: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verdict {
        self.verify(said, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AnyNode {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        key_in(key)
            .map(|_| ClientCertVerified::assertion())
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict {
        Err(outdated())
    }

    fn verify_tls13_signature(
        &self,
        said: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verdict {
        self.verify(said, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// The algorithms of ring without the curve P-384. A server that knows it makes clients begin again
/// with it, and it takes five times as long (findings/rustls-server-asks-again-for-p-384.sh).
pub fn provider() -> CryptoProvider {
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    #[expect(
        deprecated,
        reason = "the other provider is a large C library; it adds post-quantum key exchange, on \
                  which no server insists"
    )]
    let provider = ring::default_provider();
    CryptoProvider {
        kx_groups,
        ..provider
    }
}

/// The certificate authorities that this machine trusts, or only those in the file that
/// `SSL_CERT_FILE` names.
pub fn authorities_here() -> RootCertStore {
    let mut authorities = RootCertStore::empty();
    // Without any, connections fail with an error that says so, and nodes without TLS can still be
    // reached.
    authorities.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    authorities
}

/// The settings for calls to servers with certificates. They trust the [`authorities_here`].
pub fn trusted_here() -> Arc<ClientConfig> {
    let authorities = authorities_here();
    let versions = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions();
    let mut config = versions
        .expect("ring supports the default TLS versions")
        .with_root_certificates(authorities)
        .with_no_client_auth();
    config.alpn_protocols = vec![HTTP.to_vec()];
    Arc::new(config)
}

/// The key that one end has shown.
fn key_in(shown: &CertificateDer<'_>) -> Option<PublicKey> {
    Some(PublicKey(shown.strip_prefix(&PUBLIC)?.try_into().ok()?))
}

/// The node at the other end; `None` if that is another program.
pub fn peer(stream: &Stream) -> Option<NodeId> {
    Some(NodeId::from_public_key(
        &key_in(stream.tls()?.peer_certificates()?.first()?)?.0,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_key_is_that_of_the_seed() {
        let public = "8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c"
            .parse::<PublicKey>()
            .unwrap();
        assert_eq!(OwnKey::new(|| [1; 32]).public(), Some(public));
    }
}
