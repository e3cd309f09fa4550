//! Checks that a server of an origin answers this node.

use std::net::IpAddr;
use std::sync::Arc;

use actix_web::http::StatusCode;
use gossip_cdn_cache::ProbeError;
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_schema::site::checks::{CheckResult, CheckState};
use gossip_cdn_service::sites::SiteRecord;

use super::Checkup;
use super::lookup::LookupError;
use crate::site::host_in;

const CORRECT_URL: &str = "correct its URL with `gossip-cdn site apply`";

/// Probes the server at `index` among the URLs of the origin `name`. Looks up its host name first,
/// so that a problem with DNS gets a message of its own.
pub(super) async fn check(
    checkup: &Checkup<'_>,
    record: &Arc<SiteRecord>,
    name: &str,
    index: usize,
) -> CheckResult {
    if checkup.service.settings.is_exposed {
        return CheckResult::warning(
            "is not used, because anybody could change the origins at this open node",
            "give the node a root key, or use --closed",
        );
    }
    let site = checkup.sites.site(record).ok();
    let Some(origin) = site.and_then(|site| site.origins.get(name).cloned()) else {
        return CheckResult::warning(
            "is not used, because this node finds an error in the site",
            "`gossip-cdn site explain` with a URL of the site names the error",
        );
    };

    let host = host_in(&origin.config.urls[index]);
    if host.parse::<IpAddr>().is_err() {
        match checkup.checker.lookups.addresses_of(&host).await {
            Ok(_) => {}
            Err(LookupError::Unresolved) => {
                let remedy = format!("create a DNS record for {host}, or {CORRECT_URL}");
                return CheckResult::warning("has a name that does not resolve", remedy);
            }
            Err(LookupError::Timeout) => {
                return CheckResult::warning(
                    "has a name that could not be looked up in time",
                    "check the resolver of this node's machine",
                );
            }
        }
    }

    let uses_own_name = is_only_for_proxy_rules(&record.settings, name);
    match checkup.worker.probe(&origin, index, uses_own_name).await {
        Ok(status) => judge_status(status),
        Err(error) => judge_error(error),
    }
}

/// Returns whether the origin `name` is no login server, and no rule of the site names it. Only the
/// proxy rules of releases can then lead to it. Their requests have the origin's own host name, and
/// not the site's.
fn is_only_for_proxy_rules(site: &SiteSettings, name: &str) -> bool {
    let is_login_server = site.origins.get(name).is_some_and(|it| it.check.is_some());
    let has_rule = site
        .rules
        .iter()
        .any(|rule| rule.origin.as_deref() == Some(name));
    !is_login_server && !has_rule
}

/// Judges the status of the response to `HEAD /`. Most errors are fine, because a server need not
/// have that page, or may want a login for it.
fn judge_status(status: StatusCode) -> CheckResult {
    let detail = format!("answers `HEAD /` with {}", status.as_u16());
    match status {
        StatusCode::LOOP_DETECTED => CheckResult::warning(
            "leads back to the nodes",
            "give that server a name of its own, and put it into the site with `gossip-cdn site \
             apply`",
        ),
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
            CheckResult::warning(detail, "start the application behind that server")
        }
        _ => CheckResult::new(CheckState::Fine, detail),
    }
}

/// Describes a probe that got no response, with a remedy.
fn judge_error(error: ProbeError) -> CheckResult {
    let if_unreachable = format!("check that server and its firewall, or {CORRECT_URL}");
    match error {
        ProbeError::Refused => CheckResult::warning(
            "refuses the connection",
            format!("start that server, or {CORRECT_URL}"),
        ),
        ProbeError::Unreachable(why) => {
            CheckResult::warning(format!("cannot be reached: {why}"), if_unreachable)
        }
        ProbeError::Timeout => CheckResult::warning("does not answer in time", if_unreachable),
        ProbeError::Tls(why) => CheckResult::warning(
            format!("fails in TLS: {why}"),
            "check the scheme and the port in its URL, and its certificate; the origin's settings \
             `ca` and `sni` accept a private authority or another name",
        ),
        ProbeError::NoResponse(why) => CheckResult::warning(
            format!("sends no HTTP response: {why}"),
            "check the scheme and the port in its URL",
        ),
    }
}
