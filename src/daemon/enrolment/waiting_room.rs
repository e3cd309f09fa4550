//! The server of a node that serves no network: it waits for its peers, or has stopped for an older
//! network.
//!
//! It answers greetings and `/healthz`. Every other request gets 503 with the reason, so no client
//! sees an empty store.

use std::sync::Arc;
use std::time::Duration;

use actix_web::web::{self, Data, Payload};
use actix_web::{App, HttpRequest, HttpResponse};
use gossip_cdn_platform::net::Listener;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_runtime::gossip;
use gossip_cdn_runtime::greeting::{ROUTE, Standing};
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::transport::{self, Transport};
use gossip_cdn_server::{endpoints, serve};
use parking_lot::Mutex;

use crate::config::NodeConfig;

/// Most connections at once. Only peers and probes have a reason to stay.
const MAX_CONNECTIONS: usize = 512;
/// How long the last requests may take.
const DRAIN: Duration = Duration::from_secs(1);
/// The reason for clients on other machines, who need not learn the addresses of the peers.
const PUBLIC_REASON: &str = "This node serves no network at the moment. Its log, or `gossip-cdn \
                             doctor` on its machine, says why.";

/// A running server.
pub(super) struct WaitingRoom {
    server: serve::Server,
    state: Data<State>,
}

struct State {
    cluster: String,
    secret: Option<NetworkSecret>,
    unreadiness: Unreadiness,
    /// The answer to greetings; `None` if they must not count this node.
    standing: Mutex<Option<Standing>>,
    /// Why the node serves nothing, for clients on its machine.
    reason: Mutex<String>,
}

impl WaitingRoom {
    /// Starts the server on `listener`, which stays open when the server stops. Other nodes see the
    /// node's `key` in TLS, and their greetings are answered only if there is a `secret`.
    pub(super) fn open(
        config: &NodeConfig,
        listener: &Listener,
        key: [u8; 32],
        secret: Option<NetworkSecret>,
        unreadiness: Unreadiness,
    ) -> std::io::Result<Self> {
        let reason = Mutex::new("This node is looking for its peers.".to_owned());
        let state = Data::new(State {
            cluster: config.cluster.clone(),
            secret,
            unreadiness,
            standing: Mutex::default(),
            reason,
        });

        let shared = state.clone();
        let app = move || {
            App::new()
                .app_data(shared.clone())
                .default_service(web::to(answer))
        };
        let for_nodes = Arc::new(OwnKey::new(move || key).server());
        let settings = serve::Settings {
            workers: Some(1),
            drain: DRAIN,
            tls: Some(Arc::new(move |_, _| Some(Arc::clone(&for_nodes)))),
            max_waiting: Some(MAX_CONNECTIONS),
            max_stall: config.client_timeout.idle,
            tunnels: None,
        };

        let listeners = vec![listener.try_clone()?];
        let server = serve::serve(listeners, settings, app, |connection, data| {
            transport::on_connect(connection, data);
            gossip::on_connect(connection, data);
        })?;
        Ok(Self { server, state })
    }

    /// Sets the answer to the peers' greetings.
    pub(super) fn set_standing(&self, standing: Standing) {
        *self.state.standing.lock() = Some(standing);
    }

    /// Sets the reason that clients get. Returns whether it has changed.
    pub(super) fn set_reason(&self, reason: &str) -> bool {
        let previous = std::mem::replace(&mut *self.state.reason.lock(), reason.to_owned());
        previous != reason
    }

    pub(super) async fn close(self) {
        self.server.stop(serve::Stop::AtOnce).await;
    }
}

/// Answers greetings and `/healthz`, and refuses all other requests.
async fn answer(
    request: HttpRequest,
    body: Payload,
    state: Data<State>,
) -> Result<HttpResponse, Problem> {
    if let Some(route) = request.path().strip_prefix("/gossip/") {
        if route == ROUTE
            && let Some(secret) = &state.secret
        {
            let standing = || state.standing.lock().clone();
            let cluster = &state.cluster;
            return gossip::on_greeting_while_waiting(&request, body, cluster, secret, standing)
                .await;
        }
        // A member would take 503 as a sign that this node is alive in its network.
        return Ok(HttpResponse::NotFound().finish());
    }
    if request.path() == "/healthz" {
        return Ok(HttpResponse::Ok().body("ok\n"));
    }

    let reason = if Transport::of(&request).looks_local {
        state.reason.lock().clone()
    } else {
        PUBLIC_REASON.to_owned()
    };
    Err(endpoints::not_ready(state.unreadiness.code(), reason))
}
