//! One worker's connections to origins.
//!
//! 1. Each origin has a pool of its own, because a TLS connection is made for one name.
//! 2. A request that may log in its connection gets a new one, which is closed after the response. It is not kept for
//!    the client's next request either, because the client may be a proxy with many users.
//! 3. The certificate of an origin may be valid for the public name, or for the name in the origin's URL.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use gossip_cdn_platform::tls;
use http_body_util::combinators::UnsyncBoxBody;
use http1::Uri;
use hyper_rustls::{DefaultServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::origins::Origin;
use crate::rules::forwarding;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an idle connection is kept. Apache and Node.js close theirs after five seconds.
const KEPT: Duration = Duration::from_secs(4);
/// The most bytes that are buffered for a connection, and so the largest headers of a response.
const BUFFER: usize = 128 << 10;

/// The body of a request to an origin.
pub(crate) type Outgoing = UnsyncBoxBody<Bytes, io::Error>;
type Connector = HttpsConnector<HttpConnector>;
type Client = hyper_util::client::legacy::Client<Connector, Outgoing>;

/// The connections of one thread.
pub(crate) struct Connections {
    authorities: Arc<RootCertStore>,
    /// By the public names of the origins.
    clients: RefCell<HashMap<String, Clients>>,
}

/// The HTTP clients for one origin.
struct Clients {
    origin: Weak<Origin>,
    pooled: Client,
    unpooled: Client,
}

/// Accepts a certificate from a trusted authority for the name that was sent, or for one of `names`.
#[derive(Debug)]
struct Verifier {
    authorities: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    names: Vec<ServerName<'static>>,
}

impl Connections {
    /// This blocks while it reads the authorities that the machine trusts.
    pub(crate) fn new() -> Self {
        Self { authorities: Arc::new(tls::authorities_here()), clients: RefCell::default() }
    }

    /// The client that sends a request with those headers to an origin.
    pub(crate) fn client(&self, origin: &Arc<Origin>, headers: &HeaderMap) -> Client {
        let mut all = self.clients.borrow_mut();
        if all.get(&origin.name).is_none_or(|clients| clients.origin.as_ptr() != Arc::as_ptr(origin)) {
            // The configuration may have changed.
            all.retain(|name, clients| *name != origin.name && clients.origin.strong_count() > 0);
        }
        let clients = all.entry(origin.name.clone()).or_insert_with(|| Clients::new(origin, self.connector(origin)));
        if forwarding::may_bind_connection(headers) { clients.unpooled.clone() } else { clients.pooled.clone() }
    }

    fn connector(&self, origin: &Origin) -> Connector {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));

        let public_name = origin.name.clone();
        let sent_name: Arc<dyn ResolveServerName + Send + Sync> = if origin.config.is_mirror {
            Arc::new(DefaultServerNameResolver::default())
        } else {
            Arc::new(move |_: &Uri| ServerName::try_from(public_name.clone()))
        };
        HttpsConnector::new(tcp, self.tls_config(origin), false, sent_name)
    }

    fn tls_config(&self, origin: &Origin) -> ClientConfig {
        let public_name = ServerName::try_from(origin.name.clone()).ok();
        let own_name = origin.config.url.parse().ok().and_then(|url| DefaultServerNameResolver::default().resolve(&url).ok());
        let provider = Arc::new(tls::provider());
        let verifier = Verifier {
            authorities: Arc::clone(&self.authorities),
            algorithms: provider.signature_verification_algorithms,
            names: public_name.into_iter().chain(own_name).collect(),
        };
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![tls::HTTP.to_vec()];
        config
    }
}

impl Clients {
    fn new(origin: &Arc<Origin>, connector: Connector) -> Self {
        let mut builder = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(KEPT).http1_title_case_headers(true).http1_max_buf_size(BUFFER);
        let pooled = builder.build(connector.clone());
        let unpooled = builder.pool_max_idle_per_host(0).build(connector);
        Self { origin: Arc::downgrade(origin), pooled, unpooled }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        sent_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.authorities, intermediates, now, self.algorithms.all)?;
        if !self.names.iter().any(|name| verify_server_name(&certificate, name).is_ok()) {
            verify_server_name(&certificate, sent_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
