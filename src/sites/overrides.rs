//! Handles the headers, such as `X-Original-URL`, from which some servers take the path of a
//! request.
//!
//! 1. The guards of such a path apply in addition to those of the request's own path.
//! 2. The origin gets the header only if the site would send a request for that path there too,
//!    with the same headers. In any doubt it is removed, and so it is for a proxy rule, whose
//!    allowed prefix it could leave.

use actix_web::HttpRequest;
use gossip_cdn_schema::site::forwarding::Override;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_schema::site::{Asked, split_url};
use gossip_cdn_service::sites::SiteName;

use crate::rules::{Decision, Rules};

/// So many of these headers are read. The origin gets none of them if a request has several.
const MAX_READ: usize = 3;

/// The paths that the headers of a request name.
pub(crate) struct PathOverrides {
    /// Those that could be read.
    pub(crate) paths: Vec<Spellings>,
    /// Whether there is exactly one header, which no server could take for a URL or a list.
    is_plain: bool,
}

impl PathOverrides {
    pub(crate) fn of(request: &HttpRequest) -> Self {
        let lines = request
            .headers()
            .iter()
            .filter(|(name, _)| Override::of(name.as_str()) == Some(Override::Path));
        let mut overrides = Self {
            paths: Vec::new(),
            is_plain: false,
        };
        for (index, (_, value)) in lines.take(MAX_READ).enumerate() {
            let value = String::from_utf8_lossy(value.as_bytes());
            let url = value.split('?').next().unwrap_or_default();
            let is_plain_byte = |byte: u8| byte.is_ascii_graphic() && !b":,#\\".contains(&byte);
            overrides.is_plain =
                index == 0 && !url.contains("//") && url.bytes().all(is_plain_byte);
            let path = split_url(url).map_or(url, |(_, path)| path);
            overrides
                .paths
                .extend(Spellings::of_request(&format!("/{path}")));
        }
        overrides
    }

    /// Whether the origin of a request with that decision may get the header.
    pub(crate) fn may_be_sent(
        &self,
        rules: &Rules,
        name: &SiteName,
        decision: &Decision<'_>,
    ) -> bool {
        let Some(path) = self.paths.first().filter(|_| self.is_plain) else {
            return false;
        };
        let named = rules.decide(name, path, &Asked::default());
        named.origin == decision.origin
            && named.terms.headers == decision.terms.headers
            && !rules.may_redirect(name, path)
    }
}
