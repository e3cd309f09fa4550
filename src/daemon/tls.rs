//! Chooses how to answer a TLS hello, and connects the server to the relays.

use std::sync::Arc;

use actix_web::web::Data;
use gossip_cdn_platform::admin_key;
use gossip_cdn_platform::net::DetachedSocket;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_runtime::gossip::PeerContext;
use gossip_cdn_runtime::peers::own_key;
use gossip_cdn_runtime::relays::{self, Relay};
use gossip_cdn_server::certificate::Certificate;
use gossip_cdn_server::serve::{ChooseTls, Tunnels, http2};
use gossip_cdn_sites::checks::{CertificateSource, CertificateState, sample_host};
use gossip_cdn_store::Store;
use rustls::ServerConfig;
use rustls::server::{CertificateType, ClientHello};
use tokio::sync::{Mutex, mpsc};

use crate::acme::Certificates;

/// The most relayed connections that wait for a worker of the server.
const MAX_RELAYED_WAITING: usize = 64;

/// The certificates that a node shows to clients. At most one of the two sources is configured.
#[derive(Clone)]
pub(crate) struct ClientCertificates {
    /// The certificate of `--tls-cert`.
    pub(crate) provided: Option<Arc<Certificate>>,
    /// The certificates that the node obtains by itself.
    pub(crate) acme: Option<Arc<Certificates>>,
}

impl ClientCertificates {
    /// Returns the TLS configuration for a client, or `None` if there is no certificate for it.
    fn config(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        match &self.provided {
            Some(certificate) => Some(certificate.config()),
            None => self.acme.as_ref()?.config(hello),
        }
    }

    /// Returns when the first certificate expires, or `None` if the node is not meant to have any.
    pub(crate) fn expiry(&self) -> Option<WallTime> {
        match &self.provided {
            Some(certificate) => Some(certificate.expiry()),
            None => self.acme.as_ref()?.expiry(),
        }
    }
}

impl CertificateSource for ClientCertificates {
    /// Describes the operator's certificate if there is one, and otherwise the one from ACME.
    fn state(&self, name: &str) -> CertificateState {
        if let Some(certificate) = &self.provided {
            return CertificateState::Provided {
                covers_name: certificate.covers(&sample_host(name)),
                from: certificate.start(),
                until: certificate.expiry(),
            };
        }
        match &self.acme {
            Some(certificates) => certificates.state(name),
            None => CertificateState::Disabled,
        }
    }

    /// Returns the names for which this node orders certificates through ACME.
    fn acme_names(&self) -> Vec<String> {
        match &self.acme {
            Some(certificates) => Vec::from_iter(certificates.names()),
            None => Vec::new(),
        }
    }
}

/// Returns the function that chooses the TLS configuration for each connection.
///
/// Other nodes and the command line get this node's raw public key. Only they offer to accept one.
/// All other clients get a certificate, if there is one for them.
pub(super) fn chooser(
    store: &Store,
    peers: Data<PeerContext>,
    certificates: ClientCertificates,
    is_site_name: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> ChooseTls {
    let for_nodes = Arc::new(own_key(store).server());
    // The command line expects the TLS key that the admin key's id names. That is the one that the
    // node had at its start, even if the node gets another one later.
    let key_at_start = store.identity().secret;
    let for_admin = Arc::new(OwnKey::new(move || key_at_start).server());
    let mut for_relaying = own_key(store).server();
    for_relaying.alpn_protocols = vec![relays::PROTOCOL.to_vec()];
    let for_relaying = Arc::new(for_relaying);

    Arc::new(move |hello: &ClientHello<'_>, client_address| {
        let accepts_raw_key = hello
            .server_cert_types()
            .is_some_and(|types| types.contains(&CertificateType::RawPublicKey));
        if !accepts_raw_key && let Some(mut config) = certificates.config(hello) {
            // Only sites get HTTP/2, because the APIs keep some state for each connection.
            if offers(hello, http2::PROTOCOL) && hello.server_name().is_some_and(&is_site_name) {
                let protocols = &mut Arc::make_mut(&mut config).alpn_protocols;
                protocols.insert(0, http2::PROTOCOL.to_vec());
            }
            return Some(config);
        }

        // All remaining clients get a raw public key, including those for which there is no
        // certificate.
        if !peers.allows_handshake(client_address) {
            return None;
        }
        let config = if offers(hello, admin_key::PROTOCOL) {
            &for_admin
        } else if offers(hello, relays::PROTOCOL) {
            &for_relaying
        } else {
            &for_nodes
        };
        Some(Arc::clone(config))
    })
}

/// Returns whether a client offers the application protocol (ALPN) `protocol`.
fn offers(hello: &ClientHello<'_>, protocol: &[u8]) -> bool {
    hello
        .alpn()
        .is_some_and(|mut offered| offered.any(|name| name == protocol))
}

/// Returns the server's settings for relaying, and a sender through which the server gets the
/// connections that arrive through this node's own relays.
pub(super) fn tunnels(store: &Store, relay: Arc<Relay>) -> (Tunnels, mpsc::Sender<DetachedSocket>) {
    let (sender, relayed) = mpsc::channel(MAX_RELAYED_WAITING);
    let tunnels = Tunnels {
        protocol: relays::PROTOCOL,
        relay: Arc::new(move |stream| drop(actix_rt::spawn(Arc::clone(&relay).serve(stream)))),
        relayed: Arc::new(Mutex::new(relayed)),
        for_nodes: Arc::new(own_key(store).server()),
    };
    (tunnels, sender)
}
