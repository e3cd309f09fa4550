//! The health of an origin's servers, as one node sees it.
//!
//! 1. A server is *down* if a connection to it fails, or if it does not answer a *probe*: the
//!    node's own request for `/`.
//! 2. It is probed if it has answered nothing for [`SILENCE`] while a request waits, or has closed
//!    a connection without a response. So no status and no slow URL marks it down, whatever
//!    visitors ask for.
//! 3. Any response ends that state. While it lasts, a probe follows every [`PAUSE`].

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_web::web::Data;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{Origin, PublicUrl};
use crate::Worker;
use crate::connections::{ConnectionReuse, Names, Outgoing};
use crate::request::Request;

/// How long a server may answer nothing before it is probed, and how long a probe may take.
const SILENCE: Duration = Duration::from_secs(3);
/// The time between two probes of a server that is down.
const PAUSE: Duration = Duration::from_secs(2);
/// The `User-Agent` of a probe.
const AGENT: &str = "gossip-cdn-probe";

/// One base URL of an origin.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) url: String,
    is_down: watch::Sender<bool>,
    /// When a response last began.
    answered: Mutex<Instant>,
    /// Whether a task probes it.
    is_probed: AtomicBool,
}

impl Server {
    pub(super) fn new(url: String) -> Self {
        Self {
            url,
            is_down: watch::Sender::default(),
            answered: Mutex::new(Instant::now()),
            is_probed: AtomicBool::default(),
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        *self.is_down.borrow()
    }

    /// Completes when it is down.
    pub(crate) async fn down(&self) {
        self.is_down
            .subscribe()
            .wait_for(|is_down| *is_down)
            .await
            .ok();
    }

    pub(crate) fn on_response(&self) {
        *self.answered.lock() = Instant::now();
        if self.is_down.send_if_modified(std::mem::take) {
            tracing::info!(origin = self.url, "the origin answers again");
        }
    }

    pub(crate) fn mark_down(&self) {
        if self
            .is_down
            .send_if_modified(|is_down| !std::mem::replace(is_down, true))
        {
            tracing::warn!(
                origin = self.url,
                "the origin is down; stale responses and its backup are used until it answers again"
            );
        }
    }
}

impl Request {
    /// Has a server probed whenever it is silent for too long. Run it while this request waits for
    /// that server.
    pub(crate) async fn watch(&self, server: usize) -> Infallible {
        loop {
            sleep(SILENCE).await;
            if self.origin.servers[server].answered.lock().elapsed() >= SILENCE {
                self.probe(server);
            }
        }
    }

    /// Has a server probed until it answers. The probe has the site's first domain, and not a name
    /// that a visitor chose.
    pub(crate) fn probe(&self, server: usize) {
        if !self.origin.servers[server]
            .is_probed
            .swap(true, Ordering::SeqCst)
        {
            let names = self.names(&PublicUrl {
                name: self.origin.config.domain.clone(),
                port: None,
                ..self.url.clone()
            });
            actix_rt::spawn(Box::pin(probe(
                Data::clone(&self.worker),
                Arc::downgrade(&self.origin),
                server,
                names,
            )));
        }
    }
}

/// It also ends when the origin is no longer configured.
async fn probe(worker: Data<Worker>, origin: Weak<Origin>, server: usize, names: Names) {
    while let Some(origin) = origin.upgrade() {
        let server = &origin.servers[server];
        let began = Instant::now();
        let head = names
            .request("HEAD", &format!("{}/", server.url))
            .header(http1::header::USER_AGENT, AGENT);
        if let Ok(request) = head.body(Outgoing::default())
            && let Ok(Ok(_)) = timeout(
                SILENCE,
                worker
                    .connections
                    .client(&origin, &names, ConnectionReuse::Never)
                    .request(request),
            )
            .await
        {
            server.on_response();
        }
        // A response to a visitor counts too, because only the first page may be slow.
        if *server.answered.lock() < began {
            server.mark_down();
        }
        // A request that marks the server down after this finds that it has to begin the probes.
        server.is_probed.store(false, Ordering::SeqCst);
        if !server.is_down() || server.is_probed.swap(true, Ordering::SeqCst) {
            return;
        }
        drop(origin);
        sleep(PAUSE).await;
    }
}
