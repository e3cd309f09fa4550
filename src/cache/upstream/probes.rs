//! Finds out whether a server of an origin is down, with a *probe*: the node's own request for `/`.
//!
//! 1. A server is probed if it has answered nothing for [`SILENCE`] while a request waits, or has
//!    closed a connection without a response. So no status and no slow URL marks it down, whatever
//!    visitors ask for.
//! 2. While a server is down, a probe follows every [`PAUSE`].

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_web::web::Data;
use tokio::time::{Instant, sleep, timeout};

use crate::Worker;
use crate::connections::{ConnectionReuse, Names, Outgoing};
use crate::origins::{Origin, PublicUrl, Server};
use crate::request::Request;

/// How long a server may answer nothing before it is probed, and how long a probe may take.
const SILENCE: Duration = Duration::from_secs(3);
/// The time between two probes of a server that is down.
const PAUSE: Duration = Duration::from_secs(2);
/// The `User-Agent` of a probe.
const AGENT: &str = "gossip-cdn-probe";

impl Request {
    /// Starts probes whenever the origin's server at `index` has been silent for too long. Run it
    /// while this request waits for that server.
    pub(crate) async fn probe_while_silent(&self, index: usize) -> Infallible {
        loop {
            sleep(SILENCE).await;
            if self.origin.servers[index].last_response().elapsed() >= SILENCE {
                self.start_probing(index);
            }
        }
    }

    /// Spawns a task that probes the origin's server at `index` until it answers, unless such a
    /// task is already running.
    pub(super) fn start_probing(&self, index: usize) {
        if !self.origin.servers[index].try_start_probing() {
            return;
        }
        // A probe uses the site's first domain, and not a name that a visitor chose.
        let names = self.names(&PublicUrl {
            name: self.origin.config.domain.clone(),
            port: None,
            ..self.url.clone()
        });
        let worker = Data::clone(&self.worker);
        let origin = Arc::downgrade(&self.origin);
        actix_rt::spawn(Box::pin(probe_until_up(worker, origin, index, names)));
    }
}

/// Probes the origin's server at `index` until it answers, or the origin is no longer configured.
/// Marks the server as down if it does not answer.
async fn probe_until_up(worker: Data<Worker>, origin: Weak<Origin>, index: usize, names: Names) {
    while let Some(origin) = origin.upgrade() {
        let server = &origin.servers[index];
        let began = Instant::now();
        if answers_probe(&worker, &origin, server, &names).await {
            server.on_response();
        }
        // A response to a visitor counts too, because only the probed page may be slow.
        if server.last_response() < began {
            server.mark_down();
        }

        // The flag is cleared before the state is checked. So if a request marks the server down
        // just now, either that request or this task goes on probing.
        server.stop_probing();
        let should_continue = server.is_down() && server.try_start_probing();
        if !should_continue {
            return;
        }
        drop(origin);
        sleep(PAUSE).await;
    }
}

/// Sends `HEAD /` over a new connection, and returns whether any response arrives in time.
async fn answers_probe(
    worker: &Worker,
    origin: &Arc<Origin>,
    server: &Server,
    names: &Names,
) -> bool {
    let request = names
        .request("HEAD", &format!("{}/", server.url))
        .header(http1::header::USER_AGENT, AGENT)
        .body(Outgoing::default());
    let Ok(request) = request else {
        return false;
    };
    let client = worker
        .connections
        .client(origin, names, ConnectionReuse::Never);
    matches!(timeout(SILENCE, client.request(request)).await, Ok(Ok(_)))
}
