//! Finds out who answers at an address that is not known to be a node's, by calling it as a visitor
//! would. A node answers `/readyz?id` with its id under every host name, also behind a proxy.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use actix_web::http::{StatusCode, Uri};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use gossip_cdn_platform::address::may_serve_metadata;
use gossip_cdn_platform::http::{ClientSettings, Connector, connect_to_any};
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_service::Service;
use tokio::time::timeout;

use super::Checkup;

/// How long a call may take, with its connection.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The longest response that can be the id of a node, in bytes.
const MAX_ID: usize = 256;

/// Who has answered. If several ports of one address answer, the variant that is declared latest
/// counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Responder {
    Nobody,
    /// A server that has redirected, refused or failed, as a proxy for the nodes might do too.
    Unclear,
    /// A server that has an answer of its own, or a node of somebody else.
    OtherServer,
    /// One of the owner's nodes, over plain HTTP.
    Node,
    /// One of the owner's nodes, behind a certificate that is valid for the name.
    NodeByHttps,
}

/// A port at which visitors may arrive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    number: u16,
    is_https: bool,
}

/// Calls `address` under the name `host`, at all likely ports at once, and returns the greatest
/// [`Responder`] among the answers. An address that may be a cloud's metadata service is never
/// called.
pub(super) async fn identify(checkup: &Checkup<'_>, host: &str, address: IpAddr) -> Responder {
    if may_serve_metadata(address) {
        return Responder::Nobody;
    }
    let mut calls = FuturesUnordered::new();
    for port in likely_ports(checkup.service) {
        calls.push(timeout(TIMEOUT, call(checkup, host, address, port)));
    }

    // `NodeByHttps` is the greatest responder, so stop waiting once a call has found one.
    let mut best = Responder::Nobody;
    while best != Responder::NodeByHttps
        && let Some(result) = calls.next().await
    {
        best = best.max(result.unwrap_or(Responder::Nobody));
    }
    best
}

/// Returns the default ports of HTTP and HTTPS, and those of this node's own and public URLs.
fn likely_ports(service: &Service) -> BTreeSet<Port> {
    let http = Port {
        number: 80,
        is_https: false,
    };
    let https = Port {
        number: 443,
        is_https: true,
    };
    let mut ports = BTreeSet::from([http, https]);

    let settings = &service.settings;
    for url in settings.public_url.iter().chain([&settings.address]) {
        let url: Uri = url.parse().unwrap_or_default();
        if let Some(number) = url.port_u16() {
            let is_https = url.scheme_str() == Some("https");
            ports.insert(Port { number, is_https });
        }
    }
    ports
}

/// Asks the server at one port of `address` for its node id, and returns who has answered.
async fn call(checkup: &Checkup<'_>, host: &str, address: IpAddr, port: Port) -> Responder {
    let target = SocketAddr::new(address, port.number);
    // Connect to exactly this address, whatever the host name in the URL resolves to.
    let connector = Connector::new(async move |_: &Uri| {
        Ok(Stream::Plain(connect_to_any(&[target]).await?.into()))
    });
    let settings = ClientSettings {
        connector,
        tls: port.is_https.then(|| checkup.worker.trusted_tls()),
        user_agent: Some(gossip_cdn_cache::PROBE_AGENT),
        ..ClientSettings::default()
    };
    let scheme = if port.is_https { "https" } else { "http" };
    let url = format!("{scheme}://{host}:{}/readyz?id", port.number);
    let client = settings.build();
    let Ok(mut response) = client.get(url).force_close().send().await else {
        return Responder::Nobody;
    };

    let status = response.status();
    // 200 and 404 are a server's own answers. Any other status may come from a proxy for the nodes.
    if status != StatusCode::OK && status != StatusCode::NOT_FOUND {
        return Responder::Unclear;
    }
    let body = response.body().limit(MAX_ID).await.unwrap_or_default();
    let nodes = &checkup.network.nodes;
    let is_own_node = nodes
        .iter()
        .any(|node| node.id.as_bytes() == body.trim_ascii());
    match (is_own_node, port.is_https) {
        (true, true) => Responder::NodeByHttps,
        (true, false) => Responder::Node,
        (false, _) => Responder::OtherServer,
    }
}
