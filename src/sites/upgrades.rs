//! Validates the `upgrades` of a rule: the protocols for which the cache opens a tunnel.

use actix_web::http::header::HeaderName;
use gossip_cdn_protocol::model::bucket::site::SiteRule;

use crate::setting::SiteError;

/// Checks that each of the rule's `upgrades` is a protocol with an optional version, and is neither
/// HTTP nor TLS.
pub(crate) fn check_upgrades(rule: &SiteRule) -> Result<(), SiteError> {
    for protocol in rule.upgrades.iter().flatten() {
        // A protocol and its version are tokens, as the names of headers are. A token may have a
        // `*`, but here that would look like a wildcard.
        let is_token = |text: &str| HeaderName::try_from(text).is_ok() && !text.contains('*');
        if !protocol.splitn(2, '/').all(is_token) {
            let why = format!("{protocol:?} is not the name of one protocol, such as \"derp\"");
            return Err(SiteError::new("upgrades", why));
        }
        if is_http_or_tls(protocol) {
            let why = format!(
                "with {protocol}, a visitor could ask the origin for any path, past all rules; \
                 remove it"
            );
            return Err(SiteError::new("upgrades", why));
        }
    }
    Ok(())
}

/// Returns whether a protocol is some version of HTTP or TLS, or a draft of one such as `h2c-14`.
fn is_http_or_tls(protocol: &str) -> bool {
    let name = protocol.split(['/', '-']).next().unwrap_or_default();
    let name = name.to_ascii_lowercase();
    let without_version = name.trim_end_matches(|letter: char| !letter.is_ascii_alphabetic());
    // In `h2` and `h3`, the digit is part of the name. In `tlsv1.2`, the `v` remains.
    matches!(name.as_str(), "h2" | "h2c" | "h3")
        || matches!(without_version, "http" | "https" | "ssl" | "tls" | "tlsv")
}
