//! Judges the certificate that this node shows under a host name.

use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::site::checks::{CheckResult, CheckState};
use gossip_cdn_schema::time::rfc3339;

use super::dns::Route;
use super::is_localhost;

/// How long before its end a certificate from a file counts as expiring, in milliseconds. Programs
/// that renew such files do so earlier.
const EXPIRING_MS: u64 = 14 * 24 * 3600 * 1000;
/// A certificate's lifetime is divided into this many parts. It counts as expiring only in the last
/// one, so that a short-lived certificate does not always get a warning.
const LIFETIME_PARTS: u64 = 6;

/// The certificates that a node shows to visitors.
pub trait CertificateSource: Send + Sync {
    /// Returns what the node has for a host name, which may begin with `*.`.
    fn state(&self, name: &str) -> CertificateState;

    /// Returns the names for which the node gets certificates itself.
    fn acme_names(&self) -> Vec<String>;
}

/// What a node has for a host name.
#[derive(Debug, Clone)]
pub enum CertificateState {
    /// The node has no certificates, and gets none.
    Disabled,
    /// The node has one certificate from a file, for all names.
    Provided {
        /// Whether it is valid for this name.
        covers_name: bool,
        /// When it becomes valid.
        from: WallTime,
        /// When it expires.
        until: WallTime,
    },
    /// The node gets its certificates by ACME.
    Ordered {
        /// When the certificate for this name expires, if there is one.
        until: Option<WallTime>,
        /// Why the last attempt has brought no new one, if it has failed.
        error: Option<String>,
    },
}

/// Judges the certificate of `name`, to which visitors come by `route`.
pub(super) fn judge(
    name: &str,
    state: CertificateState,
    route: Route,
    now: WallTime,
) -> CheckResult {
    match state {
        // This node needs no certificate for a name under which a proxy serves HTTPS.
        CertificateState::Disabled
        | CertificateState::Provided {
            covers_name: false, ..
        } if route == Route::ByHttps => CheckResult::new(
            CheckState::Fine,
            "has a valid certificate at the proxy in front of the nodes",
        ),
        CertificateState::Disabled => without_https(name, route),
        CertificateState::Provided {
            covers_name: false, ..
        } => CheckResult::warning(
            "is not covered by the certificate of --tls-cert",
            "replace that file with a certificate that includes this name, or use --acme instead",
        ),
        CertificateState::Provided { from, until, .. } => judge_provided(from, until, now),
        CertificateState::Ordered { until, error } => judge_ordered(name, until, error, now),
    }
}

/// Judges a name at a node that serves only plain HTTP. That is a problem only if visitors from the
/// Internet are known to arrive at the nodes themselves.
fn without_https(name: &str, route: Route) -> CheckResult {
    if is_localhost(name) {
        return CheckResult::new(CheckState::Off, "needs no certificate");
    }
    let state = if route == Route::FromInternet {
        CheckState::Warning
    } else {
        CheckState::Off
    };
    CheckResult::new(state, "has no certificate, so it has only plain HTTP here")
        .with_remedy("for HTTPS, start the nodes with --acme or --tls-cert, or use a proxy")
}

/// Judges a certificate from a file, which is valid between `from` and `until`.
fn judge_provided(from: WallTime, until: WallTime, now: WallTime) -> CheckResult {
    let renew = "renew the file of --tls-cert; the node reads it without a restart";
    if now >= until {
        return CheckResult::warning(expired(until), renew);
    }
    if now < from {
        let detail = format!("has a certificate that is not valid before {}", day(from));
        return CheckResult::warning(detail, "check the clock of this machine");
    }
    let lifetime_ms = until.0 - from.0;
    let remaining_ms = until.0 - now.0;
    if remaining_ms < EXPIRING_MS.min(lifetime_ms / LIFETIME_PARTS) {
        let detail = format!("has a certificate that expires soon, on {}", day(until));
        return CheckResult::warning(detail, renew);
    }
    valid(until)
}

/// Judges a name whose certificates come by ACME. `until` is the expiry of the present one, if any,
/// and `error` is why the last order has failed.
fn judge_ordered(
    name: &str,
    until: Option<WallTime>,
    error: Option<String>,
    now: WallTime,
) -> CheckResult {
    let detail = match until {
        // A missing wildcard certificate is no problem, even if its order has failed.
        None if name.starts_with('*') => {
            let detail = "has no wildcard certificate, so each preview gets one of its own";
            return CheckResult::new(CheckState::Off, detail);
        }
        None => "has no certificate yet".to_owned(),
        Some(until) if now >= until => expired(until),
        Some(until) if error.is_none() => return valid(until),
        Some(until) => format!(
            "has a certificate that expires on {}, and could not be renewed",
            day(until)
        ),
    };
    match error {
        Some(error) => CheckResult::warning(
            format!("{detail}: {error}"),
            "remove that cause; the node tries again within an hour, or when it is restarted",
        ),
        None => CheckResult::new(CheckState::Pending, detail)
            .with_remedy("the nodes are getting one; look again in a minute"),
    }
}

fn valid(until: WallTime) -> CheckResult {
    let detail = format!("has a certificate that is valid until {}", day(until));
    CheckResult::new(CheckState::Fine, detail)
}

fn expired(until: WallTime) -> String {
    format!("has a certificate that expired on {}", day(until))
}

/// Formats the date of `time` in UTC, such as `2030-01-31`.
fn day(time: WallTime) -> String {
    format!("{:.10}", rfc3339(time))
}

#[cfg(test)]
mod tests {
    use super::CheckState::{Fine, Off, Pending, Warning};
    use super::*;

    fn on_day(day: u64) -> WallTime {
        WallTime(day * 24 * 3600 * 1000)
    }

    fn state_on(day: u64, certificate: CertificateState, route: Route) -> CheckState {
        judge("www.example.org", certificate, route, on_day(day)).state
    }

    #[test]
    fn a_file_is_a_warning_before_its_start_and_near_its_end() {
        let state = |day, last_day| {
            let certificate = CertificateState::Provided {
                covers_name: true,
                from: on_day(10),
                until: on_day(last_day),
            };
            state_on(day, certificate, Route::Unconfirmed)
        };
        assert_eq!(
            [9, 10, 86, 87, 100].map(|day| state(day, 100)),
            [Warning, Fine, Fine, Warning, Warning]
        );
        assert_eq!(state(14, 16), Fine, "it lasts only six days");
    }

    #[test]
    fn an_order_is_a_warning_only_after_it_has_failed() {
        let state = |last_day: Option<u64>, error: Option<&str>| {
            let certificate = CertificateState::Ordered {
                until: last_day.map(on_day),
                error: error.map(str::to_owned),
            };
            state_on(5, certificate, Route::Unconfirmed)
        };
        let last_days = [None, Some(4), Some(6)];
        assert_eq!(
            last_days.map(|day| state(day, None)),
            [Pending, Pending, Fine]
        );
        assert_eq!(last_days.map(|day| state(day, Some("no"))), [Warning; 3]);
    }

    #[test]
    fn plain_http_is_a_warning_only_if_the_internet_reaches_the_nodes_directly() {
        let routes = [Route::FromInternet, Route::ByHttps, Route::Unconfirmed];
        assert_eq!(
            routes.map(|route| state_on(0, CertificateState::Disabled, route)),
            [Warning, Fine, Off]
        );
    }
}
