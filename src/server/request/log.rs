//! Writes the access log and the audit log.
//!
//! 1. Each request logs one line, normally at the level `info`. Peer routes (including `/join`),
//!    health probes and `/metrics` are called every few seconds, so they log at `debug`.
//! 2. Administrative actions and refusals log a second line with the target [`AUDIT`]. Anybody can
//!    cause a refusal, so at most [`MAX_REFUSALS`] of them are logged each second, and the next
//!    line says how many were left out.
//! 3. No line contains a secret. The tokens of shared links and all headers but `Host` are left
//!    out, and so is the query, except as the change of an administrative action. Text from the
//!    client is quoted and escaped.

use std::rc::Rc;
use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::{Method, header};
use tokio::time::Instant;
use tracing::Level;

use super::Details;
use crate::serve::Connection;

/// The log target of administrative actions and refusals.
pub const AUDIT: &str = "audit";
/// The most refusals that the audit log shows in a second.
const MAX_REFUSALS: u32 = 10;
/// The error codes of requests that a full pool has refused.
const BUSY: [&str; 4] = ["busy", "overloaded", "too-many-uploads", "SlowDown"];

/// A request that the audit log records even if it succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A change to keys, members or settings.
    Admin,
    /// Something that programs do often, such as a sign-in, a shared link, a purge or a dry run.
    Routine,
    /// A download of the owner key, or of a backup.
    OwnerKey,
}

/// How a request ended.
pub(super) struct Outcome {
    /// The method that the client sent.
    pub(super) method: Method,
    pub(super) status: u16,
    /// The size of the response's body, if it is known in advance.
    pub(super) bytes: Option<u64>,
    pub(super) micros: u64,
}

/// What the access log and the audit log say about one request.
struct Entry<'a> {
    host: Option<&'a str>,
    /// The path, without the token of a shared link.
    path: &'a str,
    details: &'a Details,
    outcome: &'a Outcome,
}

/// Logs the fields that all lines about an [`Entry`] share, followed by further fields and a
/// message.
macro_rules! log_entry {
    ($entry:ident, $target:expr, $level:expr, $($more:tt)+) => {
        tracing::event!(
            target: $target,
            $level,
            client = %$entry.details.sender.address,
            key = $entry.details.key.as_deref(),
            rejected_key = $entry.details.rejected_key.as_deref(),
            host = $entry.host,
            method = %$entry.outcome.method,
            path = $entry.path,
            operation = $entry.details.operation.as_deref(),
            status = $entry.outcome.status,
            error = $entry.details.error.as_deref(),
            $($more)+
        )
    };
}

/// Writes a request to the access log, and also to the audit log if it was refused or is an
/// administrative action.
pub(super) fn write(request: &HttpRequest, details: &Details, outcome: &Outcome) {
    let path = loggable_path(request);
    let host = request
        .uri()
        .host()
        .or_else(|| request.headers().get(header::HOST)?.to_str().ok());
    let entry = Entry {
        host,
        path,
        details,
        outcome,
    };

    log_access(&entry);
    if is_refusal(request, &entry) {
        log_refusal(request, &entry);
    } else if let Some(action) = details.action {
        log_action(&entry, action);
    }
}

/// Returns the path of a request, without the token of a shared link.
pub fn loggable_path(request: &HttpRequest) -> &str {
    // This tests the path as the router sees it: `/-/%73hares` is `/-/shares`.
    let has_token = request.match_info().as_str().starts_with("/-/shares/");
    if has_token {
        "/-/shares/TOKEN"
    } else {
        request.path()
    }
}

/// Writes the line of the access log. Routes that are called every few seconds log at `debug`.
fn log_access(entry: &Entry<'_>) {
    let Outcome { bytes, micros, .. } = *entry.outcome;
    let is_periodic = match entry.details.kind.api {
        "peer" => true,
        "http" => matches!(
            entry.path,
            "/join" | "/healthz" | "/readyz" | "/metrics" | "/-/status"
        ),
        // To a site or to S3, no path is special.
        _ => false,
    };
    if is_periodic {
        log_entry!(
            entry,
            module_path!(),
            Level::DEBUG,
            bytes,
            micros,
            "answered"
        );
    } else {
        let cache = entry.details.cache.map(|cache| cache.name);
        log_entry!(
            entry,
            module_path!(),
            Level::INFO,
            bytes,
            micros,
            cache,
            "answered"
        );
    }
}

/// Returns whether a request was refused because of its credentials, its rate or a full pool.
fn is_refusal(request: &HttpRequest, entry: &Entry<'_>) -> bool {
    let error = entry.details.error.as_deref();
    if error.is_some_and(|error| BUSY.contains(&error)) {
        return true;
    }
    // The command line sends this request to find out whether it needs a key.
    let is_probe =
        entry.path == "/-/whoami" && !request.headers().contains_key(header::AUTHORIZATION);
    matches!(entry.outcome.status, 401 | 403 | 429) && !is_probe
}

/// Writes a refusal to the audit log, unless [`MAX_REFUSALS`] have been written in this second.
fn log_refusal(request: &HttpRequest, entry: &Entry<'_>) {
    let admitted = match request.conn_data::<Rc<Connection>>() {
        Some(connection) => connection.server.refusals.lock().admit(),
        None => Some(0),
    };
    let Some(suppressed) = admitted else {
        return;
    };
    // A field that is `None` is left out of the line.
    let suppressed = (suppressed > 0).then_some(suppressed);
    log_entry!(entry, AUDIT, Level::INFO, suppressed, "refused");
}

/// Writes an administrative action to the audit log. A successful download of the network's secret
/// is a warning.
fn log_action(entry: &Entry<'_>, action: Action) {
    if action == Action::OwnerKey && entry.outcome.status < 400 {
        log_entry!(
            entry,
            AUDIT,
            Level::WARN,
            "the network secret or a backup was downloaded; whoever has the secret controls the \
             network"
        );
        return;
    }
    let subject = entry.details.subject.as_deref();
    let change = entry.details.change.as_deref();
    log_entry!(
        entry,
        AUDIT,
        Level::INFO,
        subject,
        change,
        "administrative action"
    );
}

/// Counts the lines of the current second.
#[derive(Default)]
pub(crate) struct RateLimit {
    since: Option<Instant>,
    logged: u32,
    /// The lines that were left out since the last one that was logged.
    suppressed: u64,
}

impl RateLimit {
    /// Counts a line. If it may be logged now, returns how many lines were left out before it.
    /// Returns `None` if it has to be left out too.
    fn admit(&mut self) -> Option<u64> {
        let is_new_second = self
            .since
            .is_none_or(|since| since.elapsed() >= Duration::from_secs(1));
        if is_new_second {
            self.since = Some(Instant::now());
            self.logged = 0;
        }
        if self.logged == MAX_REFUSALS {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_beyond_the_rate_are_counted_in_the_next_line() {
        let mut limit = RateLimit::default();
        assert_eq!(
            (0..100).filter_map(|_| limit.admit()).collect::<Vec<_>>(),
            [0; 10]
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!([limit.admit(), limit.admit()], [Some(90), Some(0)]);
    }
}
