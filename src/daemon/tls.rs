//! Chooses how to answer a TLS hello, and connects the server to the relays.

use std::sync::Arc;

use actix_web::web::Data;
use gossip_cdn_platform::admin_key;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_runtime::gossip::PeerContext;
use gossip_cdn_runtime::peers::own_key;
use gossip_cdn_runtime::relays::{self, Relay};
use gossip_cdn_server::certificate::Certificate;
use gossip_cdn_server::serve::{ChooseTls, Tunnels, http2};
use gossip_cdn_store::Store;
use rustls::server::{CertificateType, ClientHello};
use tokio::sync::{Mutex, mpsc};

use crate::acme::Certificates;

/// The most relayed connections that wait for a worker of the server.
const MAX_RELAYED_WAITING: usize = 64;

/// Answers nodes with this node's key, and other clients with the certificate for them, if there is
/// one. Only nodes and the command line offer to take a key in place of a certificate. HTTP/2 is
/// offered only under the names of sites and origins, because the APIs keep some state for each
/// connection.
pub(super) fn chooser(
    store: &Store,
    peers: Data<PeerContext>,
    certificate: Option<Arc<Certificate>>,
    renewed: Option<Arc<Certificates>>,
    is_for_visitors: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> ChooseTls {
    let at_start = store.identity().secret;
    let mut as_relay = own_key(store).server();
    as_relay.alpn_protocols = vec![relays::PROTOCOL.to_vec()];
    let [for_nodes, for_admin, as_relay] = [
        own_key(store).server(),
        OwnKey::new(move || at_start).server(),
        as_relay,
    ]
    .map(Arc::new);
    Arc::new(move |hello: &ClientHello<'_>, from| {
        let is_node = hello
            .server_cert_types()
            .is_some_and(|types| types.contains(&CertificateType::RawPublicKey));
        let offers = |protocol: &[u8]| {
            hello
                .alpn()
                .is_some_and(|mut names| names.any(|name| name == protocol))
        };
        let for_client = || {
            let mut config = certificate
                .as_deref()
                .map(Certificate::config)
                .or_else(|| renewed.as_ref()?.config(hello))?;
            if offers(http2::PROTOCOL) && hello.server_name().is_some_and(&is_for_visitors) {
                Arc::make_mut(&mut config)
                    .alpn_protocols
                    .insert(0, http2::PROTOCOL.to_vec());
            }
            Some(config)
        };
        let special = [
            (admin_key::PROTOCOL, &for_admin),
            (relays::PROTOCOL, &as_relay),
        ]
        .into_iter()
        .find(|(protocol, _)| offers(protocol));
        let with_key = special.map_or(&for_nodes, |(_, config)| config);
        (!is_node)
            .then(for_client)
            .flatten()
            .or_else(|| peers.shakes_hands(from).then(|| Arc::clone(with_key)))
    })
}

/// The server's part in relaying, and the sender that brings it the connections from this node's
/// own relays.
pub(super) fn tunnels(
    store: &Store,
    relay: Arc<Relay>,
) -> (Tunnels, mpsc::Sender<std::net::TcpStream>) {
    let (sender, relayed) = mpsc::channel(MAX_RELAYED_WAITING);
    let tunnels = Tunnels {
        protocol: relays::PROTOCOL,
        relay: Arc::new(move |stream| drop(actix_rt::spawn(Arc::clone(&relay).serve(stream)))),
        relayed: Arc::new(Mutex::new(relayed)),
        for_nodes: Arc::new(own_key(store).server()),
    };
    (tunnels, sender)
}
