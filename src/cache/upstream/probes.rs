//! Finds out whether a server of an origin is down, with a *probe*: the node's own request for `/`.
//!
//! 1. A server is probed if it has answered nothing for [`SILENCE`] while a request waits, or has
//!    closed a connection without a response. So no status and no slow URL marks it down, whatever
//!    visitors ask for.
//! 2. While a server is down, a probe follows every [`PAUSE`].
//! 3. An operator can ask for a probe. Its result does not change the health of the server.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_web::http::StatusCode;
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
pub const PROBE_AGENT: &str = "gossip-cdn-probe";

/// Why a probe has got no response. The texts are the innermost causes.
#[derive(Debug)]
pub enum ProbeError {
    /// Nothing listens at the server's port.
    Refused,
    /// No connection could be opened, for another reason.
    Unreachable(String),
    /// The TLS handshake has failed.
    Tls(String),
    /// The server has closed the connection, or has sent something other than HTTP.
    NoResponse(String),
    /// The server has stayed silent.
    Timeout,
}

impl ProbeError {
    /// Classifies the error of a request by its innermost cause.
    fn classify(error: &hyper_util::client::legacy::Error) -> Self {
        let cause = innermost_cause(error);
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        if cause.is::<rustls::Error>() {
            Self::Tls(cause.to_string())
        } else if kind == Some(io::ErrorKind::ConnectionRefused) {
            Self::Refused
        } else if error.is_connect() {
            Self::Unreachable(cause.to_string())
        } else {
            Self::NoResponse(cause.to_string())
        }
    }
}

/// Follows an error to its first cause.
fn innermost_cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    loop {
        // `source` of an I/O error skips the error that it wraps, so that one is asked for first.
        if let Some(wrapped) = error.downcast_ref().and_then(io::Error::get_ref) {
            error = wrapped;
        } else if let Some(source) = error.source() {
            error = source;
        } else {
            return error;
        }
    }
}

impl Worker {
    /// Probes the origin's server at `index` once, and returns the status of its response. The
    /// probe asks for the site's first domain. With `is_for_proxy_rule`, it asks for the name in
    /// the server's own URL, as a proxy rule does.
    pub async fn probe(
        &self,
        origin: &Arc<Origin>,
        index: usize,
        is_for_proxy_rule: bool,
    ) -> Result<StatusCode, ProbeError> {
        let url = PublicUrl {
            is_https: false,
            name: origin.config.domain.clone(),
            port: None,
            path: "/".to_owned(),
        };
        // A site that has no domain yet has no name to send either.
        let prefers_own_name = is_for_proxy_rule || url.name.is_empty();
        let names = Names::new(&origin.config, &url, prefers_own_name);
        send_probe(self, origin, &origin.servers[index], &names).await
    }
}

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
        if send_probe(&worker, &origin, server, &names).await.is_ok() {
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

/// Sends `HEAD /` over a new connection, and returns the status if a response arrives in time.
async fn send_probe(
    worker: &Worker,
    origin: &Arc<Origin>,
    server: &Server,
    names: &Names,
) -> Result<StatusCode, ProbeError> {
    let request = names
        .request("HEAD", &format!("{}/", server.url))
        .header(http1::header::USER_AGENT, PROBE_AGENT)
        .body(Outgoing::default())
        .map_err(|error| ProbeError::Unreachable(error.to_string()))?;
    let client = worker
        .connections
        .client(origin, names, ConnectionReuse::Never);
    match timeout(SILENCE, client.request(request)).await {
        Ok(Ok(response)) => StatusCode::from_u16(response.status().as_u16())
            .map_err(|error| ProbeError::NoResponse(error.to_string())),
        Ok(Err(error)) => Err(ProbeError::classify(&error)),
        Err(_) => Err(ProbeError::Timeout),
    }
}
