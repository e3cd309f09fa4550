//! Handles the headers, such as `X-Original-URL`, from which some servers take the path of a
//! request.
//!
//! 1. The guards of such a path apply in addition to those of the request's own path.
//! 2. The origin gets the header only if the site would send a request for that path there too,
//!    with the same headers. If in doubt, the header is removed. It is always removed for a proxy
//!    rule, because it could name a path outside the allowed prefix.

use actix_web::HttpRequest;
use gossip_cdn_schema::site::forwarding::Override;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_schema::site::{VisitorRequest, split_url};
use gossip_cdn_service::sites::SiteName;

use crate::rules::Decision;
use crate::site::Site;

/// The maximum number of these headers that are read. If a request has several, the origin gets
/// none of them.
const MAX_READ: usize = 3;

/// The paths that the headers of a request name.
pub(crate) struct PathOverrides {
    /// The paths that could be parsed.
    pub(crate) paths: Vec<Spellings>,
    /// Whether there is exactly one header, which no server could take for a URL or a list.
    is_plain: bool,
}

impl PathOverrides {
    /// Reads the paths in those headers of `request` that some servers use in place of the
    /// request's own path.
    pub(crate) fn of(request: &HttpRequest) -> Self {
        let values = request
            .headers()
            .iter()
            .filter(|(name, _)| Override::of(name.as_str()) == Some(Override::Path))
            .map(|(_, value)| String::from_utf8_lossy(value.as_bytes()));

        let mut paths = Vec::new();
        let mut is_plain = false;
        for (index, value) in values.take(MAX_READ).enumerate() {
            let without_query = value.split('?').next().unwrap_or_default();
            // Plain means that there is exactly one such header, and that no server could take its
            // value for a URL or a list. So a second header resets the flag.
            is_plain = index == 0 && is_plain_path(without_query);
            let path = match split_url(without_query) {
                Some((_, path)) => path,
                None => without_query,
            };
            if let Some(spellings) = Spellings::of_request(&format!("/{path}")) {
                paths.push(spellings);
            }
        }
        Self { paths, is_plain }
    }

    /// Returns whether the overriding header may be forwarded to the origin. It may if the rules
    /// would send a request for its path to the same origin, with the same headers, as `decision`.
    pub(crate) fn may_be_sent(
        &self,
        site: &Site,
        name: &SiteName,
        decision: &Decision<'_>,
    ) -> bool {
        // With several headers, or an ambiguous value, the origin might read another path.
        if !self.is_plain {
            return false;
        }
        let Some(path) = self.paths.first() else {
            return false;
        };
        // No signature and no login server has judged that path.
        if site.needs_canonical_path(name, path) {
            return false;
        }
        let rules = &site.rules;
        let override_decision = rules.decide(name, path, &VisitorRequest::default());
        override_decision.origin == decision.origin
            && override_decision.terms.headers == decision.terms.headers
            && !rules.may_redirect(name, path)
    }
}

/// Returns whether `text` is a path that no server could take for a URL or a list.
fn is_plain_path(text: &str) -> bool {
    let is_plain_byte = |byte: u8| byte.is_ascii_graphic() && !b":,#\\".contains(&byte);
    !text.contains("//") && text.bytes().all(is_plain_byte)
}
