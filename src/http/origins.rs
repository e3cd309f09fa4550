//! The HTTP cache as the API sees it: `POST /-/purges`, and the cache's metrics.

use std::collections::BTreeMap;

use actix_web::http::Uri;
use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, post};
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::owner::purge::PurgeTarget;
use gossip_cdn_schema::cache::{CacheResponse, PurgeResponse};
use gossip_cdn_server::exposition::{Samples, register_gauges};
use gossip_cdn_server::request::{self, Action};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::is_host_name;
use gossip_cdn_sites::Sites;
use percent_encoding::{CONTROLS, utf8_percent_encode};
use prometheus_client::registry::Registry;
use serde::Deserialize;

use crate::auth::may::AnyKey;
use crate::errors::{HttpError, bad_query};
use crate::{auth, uncached_json};

/// What to purge.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PurgeQuery {
    /// The URL as clients request it, such as `https://www.example.org/news/1?page=2`. Its scheme
    /// and port do not matter.
    url: String,
    /// Purges everything below the URL instead, which must end in a slash.
    #[serde(default)]
    prefix: bool,
    /// Purges the responses of this group instead. The URL then only gives the host name.
    group: Option<String>,
}

/// Purges a URL, a prefix or a group from the HTTP caches of all your nodes.
///
/// It needs the write right on all buckets, or on the host name as if it were a bucket, if that
/// name has a dot.
#[utoipa::path(
    tag = "cache",
    params(PurgeQuery),
    responses(
        (
            status = 200,
            description = "The purge is in force here, and at the nodes that have confirmed it",
            body = PurgeResponse,
        ),
        (
            status = 404,
            description = "No site with an origin has that host name",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/purges")]
pub(crate) async fn purge(
    _key: AnyKey,
    request: HttpRequest,
    query: Query<PurgeQuery>,
    worker: Data<Worker>,
    sites: Data<Sites>,
) -> Result<HttpResponse, HttpError> {
    let (host, path) = query.host_and_path()?;
    auth::audit(&request, Action::Routine);
    request::note(&request, |details| details.subject = Some(host.clone()));
    // A permission can name a host as if it were a bucket. Any other name needs the right on the
    // whole node.
    let resource = if is_host_name(&host) {
        Resource::Bucket(&host)
    } else {
        Resource::Node
    };
    auth::check(&request, policy::Action::Purge, resource)?;

    let Some(cached_path) = sites.cached_path(&host, &path) else {
        let detail =
            format!("No site with an origin has the name {host}. See `gossip-cdn site ls`.");
        return Err(Error::NotFound("no-origin", detail).into());
    };
    if let Some(domain) = sites.redirect_target(&host) {
        let detail = format!(
            "Nothing was purged, because {host} only redirects to {domain}. Use that in the URL."
        );
        return Err(bad_query(detail).into());
    }
    let target = query.target(&host, &cached_path)?;
    Ok(uncached_json(worker.purge(vec![target]).await))
}

impl PurgeQuery {
    /// Splits `url` into its normalized host name, and its path including the query.
    fn host_and_path(&self) -> Result<(String, String), Error> {
        let encoded = utf8_percent_encode(&self.url, CONTROLS).to_string();
        let url = match encoded.parse::<Uri>() {
            Ok(url) if url.scheme().is_some() => url,
            Ok(_) | Err(_) => {
                return Err(bad_query(
                    "`url` must be a whole URL as clients send it, such as \
                     https://www.example.org/a%20b.",
                ));
            }
        };

        let host = url.host().unwrap_or_default().trim_end_matches('.');
        let path = match url.query() {
            Some(query) => format!("{}?{query}", url.path()),
            None => url.path().to_owned(),
        };
        Ok((host.to_ascii_lowercase(), path))
    }

    /// Returns the group, the prefix or the single URL to purge. `host` and `path` are those of
    /// `url`, as the cache stores them.
    fn target(&self, host: &str, path: &str) -> Result<PurgeTarget, Error> {
        if let Some(group) = &self.group {
            if group.is_empty() || path != "/" || self.prefix {
                return Err(bad_query(
                    "A group needs a name, and a URL without a path. It cannot be combined with a \
                     prefix.",
                ));
            }
            return Ok(PurgeTarget::group(host, group));
        }
        if self.prefix {
            if !path.ends_with('/') || self.url.contains('?') {
                return Err(bad_query(format!(
                    "A prefix must end in a slash, and cannot have a query. To purge a folder, run \
                     `gossip-cdn purge --prefix {}`.",
                    folder_of(&self.url)
                )));
            }
            return Ok(PurgeTarget::prefix(host, path));
        }
        Ok(PurgeTarget::url(host, path))
    }
}

/// Returns the URL of the folder that `url` probably stands for. A last segment with a dot or a `*`
/// is taken for a file or a pattern in that folder, and any other one for the folder's own name.
fn folder_of(url: &str) -> String {
    let without_query = url.split('?').next().unwrap_or_default();
    let (parent, name) = without_query.rsplit_once('/').unwrap_or_default();
    let is_host_name = parent.ends_with(":/");
    if name.is_empty() || (name.contains(['.', '*']) && !is_host_name) {
        format!("{parent}/")
    } else {
        format!("{without_query}/")
    }
}

/// Registers the metrics of the HTTP cache and its origins. The bytes sent to clients are not among
/// them, because they are counted like those of any site.
pub(crate) fn register(registry: &mut Registry, cache: &CacheResponse) {
    let mut servers_down = BTreeMap::new();
    let mut requests = BTreeMap::new();
    let mut origin_requests = BTreeMap::new();
    let mut origin_bytes = BTreeMap::new();
    for (name, origin) in &cache.origins {
        let labels = vec![("site", origin.domain.clone()), ("origin", name.clone())];
        for (result, count) in &origin.requests {
            let mut result_labels = labels.clone();
            result_labels.push(("result", result.clone()));
            requests.insert(result_labels, *count);
        }
        servers_down.insert(labels.clone(), origin.down.len() as u64);
        origin_requests.insert(labels.clone(), origin.origin_requests);
        origin_bytes.insert(labels, origin.origin_bytes);
    }

    registry.register(
        "origin_servers_down",
        "Servers of an origin that are down, as seen from this node",
        Samples::Gauges(servers_down),
    );
    registry.register(
        "http_cache_requests",
        "Requests of clients under the name of an origin, by result",
        Samples::Counters(requests),
    );
    registry.register(
        "origin_requests",
        "Requests sent to an origin",
        Samples::Counters(origin_requests),
    );
    registry.register(
        "origin_received_bytes",
        "Bytes in the bodies of an origin's responses",
        Samples::Counters(origin_bytes),
    );
    let gauges = [
        (
            "http_cache_size_bytes",
            "Size of the HTTP cache on the disk",
            cache.bytes,
        ),
        (
            "http_cache_items",
            "URLs in the HTTP cache, plus the slices of large bodies",
            cache.items as u64,
        ),
    ];
    register_gauges(registry, &gauges);
}
