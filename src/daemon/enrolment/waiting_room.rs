//! The server of a node that serves no network: it waits for its peers, or has stopped for an older
//! network.
//!
//! It answers greetings and `/healthz`. Every other request gets 503 with the reason, so no client
//! sees an empty store.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::web::{self, Data, Payload};
use actix_web::{App, HttpRequest, HttpResponse};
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
    server: ServerHandle,
    state: Data<State>,
}

struct State {
    cluster: String,
    secret: Option<NetworkSecret>,
    unreadiness: Unreadiness,
    /// What peers are told; `None` if they must not count this node.
    standing: Mutex<Option<Standing>>,
    reason: Mutex<String>,
}

impl WaitingRoom {
    /// Serves on a listener that stays open afterwards, with the node's `key`.
    pub(super) fn open(
        config: &NodeConfig,
        listener: &TcpListener,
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
        let server = serve::serve(listener.try_clone()?, settings, app, |connection, data| {
            transport::on_connect(connection, data);
            gossip::on_connect(connection, data);
        })?;
        let handle = server.handle();
        actix_rt::spawn(server);
        Ok(Self {
            server: handle,
            state,
        })
    }

    /// Sets what peers are told.
    pub(super) fn show(&self, standing: Standing) {
        *self.state.standing.lock() = Some(standing);
    }

    /// Sets what clients are told. Returns whether that has changed.
    pub(super) fn explain(&self, reason: &str) -> bool {
        std::mem::replace(&mut *self.state.reason.lock(), reason.to_owned()) != reason
    }

    pub(super) async fn close(self) {
        self.server.stop(false).await;
    }
}

async fn answer(
    request: HttpRequest,
    body: Payload,
    state: Data<State>,
) -> Result<HttpResponse, Problem> {
    match (request.path().strip_prefix("/gossip/"), &state.secret) {
        (Some(ROUTE), Some(secret)) => {
            gossip::on_greeting_while_waiting(&request, body, &state.cluster, secret, || {
                state.standing.lock().clone()
            })
            .await
        }
        // To a member, 503 would be a sign of life.
        (Some(_), _) => Ok(HttpResponse::NotFound().finish()),
        (None, _) if request.path() == "/healthz" => Ok(HttpResponse::Ok().body("ok\n")),
        (None, _) => {
            let reason = if Transport::of(&request).looks_local {
                state.reason.lock().clone()
            } else {
                PUBLIC_REASON.to_owned()
            };
            Err(endpoints::not_ready(state.unreadiness.code(), reason))
        }
    }
}
