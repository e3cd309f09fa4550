//! Answers `PURGE`, as applications send it to Varnish (proposal 0095).
//!
//! 1. Only the addresses in the site's `purge_from` may purge. No rule of the site applies.
//! 2. No such request reaches an origin, whoever sends it. The origin may be a cache that trusts
//!    the node's address, and its 200 would count as a write that invalidates the URL.

mod forms;

use actix_web::http::header::{CacheControl, CacheDirective};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_protocol::model::owner::purge::PurgeTarget;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_server::transport::{AddressRange, TrustedProxies};

use self::forms::Extent;
use crate::setting::SiteError;
use crate::site::Site;
use crate::visit::{Files, Visit};

/// Returns whether a method asks a cache to remove responses: `PURGE`, or one of its relatives such
/// as `BAN`, `FULLBAN` and `URLPURGE`.
pub fn is_purge(method: &Method) -> bool {
    // This spares `GET` and `HEAD` the search below.
    if method.is_safe() {
        return false;
    }
    let name = method.as_str().to_ascii_uppercase();
    name.contains("PURGE") || name.contains("BAN")
}

/// Parses the `purge_from` of a site.
pub(crate) fn parse_purge_from(settings: &SiteSettings) -> Result<Vec<AddressRange>, SiteError> {
    let mut ranges = Vec::new();
    for text in &settings.purge_from {
        let range = text.parse::<AddressRange>();
        ranges.push(range.map_err(|why| SiteError::new("purge_from", why))?);
    }
    Ok(ranges)
}

impl<F: Files> Visit<'_, F> {
    /// Answers a request for which [`is_purge`] holds: checks its sender, purges the URL or the
    /// folder that it names on all live nodes, and reports how many of them have confirmed that.
    pub(crate) async fn purge(&self, site: &Site) -> Result<HttpResponse, Problem> {
        let request = self.request;
        check_sender(request, &site.purge_from)?;
        self.files
            .admit_for_origin()
            .map_err(|error| self.files.problem(error))?;
        if site.origins.is_empty() {
            let why = "This site has no origin, so nothing of it is cached.";
            return Err(Problem::new(StatusCode::NOT_FOUND, "no-origin", why));
        }

        let settings = &self.name.record.settings;
        // A name that only redirects has nothing cached, so the purge is meant for the main domain.
        let host = match settings.main_domain() {
            Some(domain) if settings.redirect_from.contains(&self.name.host) => domain,
            Some(_) | None => &self.name.host,
        };
        let (target, purged) = match forms::extent_of(request)? {
            Extent::Url(path) => {
                let path = site.cached_path(self.name, path);
                (PurgeTarget::url(host, &path), format!("{host}{path}"))
            }
            Extent::Below(folder) => {
                let folder = site.path_for_source(self.name, folder);
                (
                    PurgeTarget::prefix(host, &folder),
                    format!("{host}{folder}*"),
                )
            }
        };
        note(request, |details| {
            details.action = Some(Action::Routine);
            details.subject = Some(host.to_owned());
        });

        // Some applications hang up without waiting for the response, which ends this handler. So
        // the purge runs as a task of its own.
        let worker = Data::clone(self.worker);
        let purging = actix_rt::spawn(async move { worker.purge(vec![target]).await });
        let nodes = purging.await.map_err(Problem::internal)?;
        // The sender has no key, so it does not learn the addresses of the nodes.
        Ok(HttpResponse::Ok()
            .insert_header(CacheControl(vec![CacheDirective::NoStore]))
            .json(serde_json::json!({
                "purged": purged,
                "confirmed": nodes.confirmed,
                "nodes": nodes.confirmed + nodes.unconfirmed.len(),
            })))
    }
}

/// Fails unless the request's first sender, before any proxies, is known and is in `allowed`.
fn check_sender(request: &HttpRequest, allowed: &[AddressRange]) -> Result<(), Problem> {
    let no_proxies = TrustedProxies::default();
    let proxies = request.app_data().unwrap_or(&no_proxies);
    let why = match proxies.first_sender_of(request.head()) {
        Some(address) if allowed.iter().any(|range| range.contains(address)) => return Ok(()),
        Some(address) => format!(
            "Nothing was purged, because the site's `purge_from` does not have the address \
             {address}."
        ),
        None => "Nothing was purged, because the request has come from a proxy, and its sender is \
                 not certain. Send it straight to a node, from an address that is no trusted proxy."
            .to_owned(),
    };
    Err(Problem::new(StatusCode::FORBIDDEN, "purge-address", why))
}
