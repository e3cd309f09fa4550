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

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::{Method, header};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Level;

use super::Details;

/// The log target of administrative actions and refusals.
pub const AUDIT: &str = "audit";
/// Most refusals that the audit log shows in a second.
const MAX_REFUSALS: u32 = 10;
/// The error codes of requests that a full pool has refused.
const BUSY: [&str; 3] = ["busy", "too-many-uploads", "SlowDown"];

/// A request that the audit log records even if it succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A change to keys, shared links, members or settings.
    Admin,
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

/// Logs a request.
pub(super) fn write(
    request: &HttpRequest,
    details: &Details,
    Outcome {
        method,
        status,
        bytes,
        micros,
    }: Outcome,
) {
    static REFUSALS: Mutex<RateLimit> = Mutex::new(RateLimit {
        since: None,
        logged: 0,
        suppressed: 0,
    });
    // This is the path as the router sees it: `/-/%73hares` is `/-/shares`.
    let path = if request.match_info().as_str().starts_with("/-/shares/") {
        "/-/shares/TOKEN"
    } else {
        request.path()
    };
    let host = request
        .uri()
        .host()
        .or_else(|| request.headers().get(header::HOST)?.to_str().ok());
    let client = details.sender.address;
    let key = details.key.as_deref();
    let operation = details.operation.as_deref();
    let error = details.error.as_deref();
    let rejected_key = details.rejected_key.as_deref();
    macro_rules! log {
        ($target:expr, $level:expr, $($more:tt)+) => {
            tracing::event!(target: $target, $level, %client, key, rejected_key, host, %method, path, operation, status, error, $($more)+)
        };
    }
    if path.starts_with("/gossip/")
        || matches!(
            path,
            "/join" | "/healthz" | "/readyz" | "/metrics" | "/-/status"
        )
    {
        log!(module_path!(), Level::DEBUG, bytes, micros, "answered");
    } else {
        log!(
            module_path!(),
            Level::INFO,
            bytes,
            micros,
            cache = details.cache.map(|cache| cache.name),
            "answered"
        );
    }
    let subject = details.subject.as_deref();
    // The command line sends this request to find out whether it needs a key.
    let is_probe = path == "/-/whoami" && !request.headers().contains_key(header::AUTHORIZATION);
    if (matches!(status, 401 | 403 | 429) && !is_probe)
        || error.is_some_and(|error| BUSY.contains(&error))
    {
        let Some(suppressed) = REFUSALS.lock().admit() else {
            return;
        };
        let suppressed = (suppressed > 0).then_some(suppressed);
        log!(AUDIT, Level::INFO, suppressed, "refused");
    } else if details.action == Some(Action::OwnerKey) && status < 400 {
        log!(
            AUDIT,
            Level::WARN,
            "the network secret or a backup was downloaded; whoever has the secret controls the \
             network"
        );
    } else if details.action.is_some() {
        log!(
            AUDIT,
            Level::INFO,
            subject,
            change = details.change.as_deref(),
            "administrative action"
        );
    }
}

/// Counts the lines of the current second.
struct RateLimit {
    since: Option<Instant>,
    logged: u32,
    /// The lines that were left out since the last one that was logged.
    suppressed: u64,
}

impl RateLimit {
    /// If a line may be logged now, returns how many were left out before it.
    fn admit(&mut self) -> Option<u64> {
        if self
            .since
            .is_none_or(|since| since.elapsed() >= Duration::from_secs(1))
        {
            (self.since, self.logged) = (Some(Instant::now()), 0);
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
        let mut limit = RateLimit {
            since: None,
            logged: 0,
            suppressed: 0,
        };
        assert_eq!(
            (0..100).filter_map(|_| limit.admit()).collect::<Vec<_>>(),
            [0; 10]
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!([limit.admit(), limit.admit()], [Some(90), Some(0)]);
    }
}
