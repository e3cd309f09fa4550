//! The HTTP cache as the API sees it: `POST /-/purges`, and the cache's metrics.

use std::collections::BTreeMap;

use actix_web::http::Uri;
use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, post};
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::purge::PurgeTarget;
use gossip_cdn_schema::cache::{CacheResponse, OriginResponse, PurgeResponse};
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
use crate::errors::HttpError;
use crate::{NO_STORE, auth};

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
    let invalid = |why: &str| Error::Invalid("bad-query", why.to_owned());
    let (name, path) = query.host_and_path().map_err(invalid)?;
    auth::audit(&request, Action::Admin);
    request::note(&request, |details| details.subject = Some(name.clone()));
    auth::check(
        &request,
        Right::Write,
        if is_host_name(&name) {
            Resource::Bucket(&name)
        } else {
            Resource::Node
        },
    )?;
    let no_origin = || {
        Error::NotFound(
            "no-origin",
            format!("No site with an origin has the name {name}. See `gossip-cdn site ls`."),
        )
    };
    let target = query
        .target(
            &name,
            &sites.cached_path(&name, &path).ok_or_else(no_origin)?,
        )
        .map_err(invalid)?;
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(worker.purge(vec![target]).await))
}

impl PurgeQuery {
    /// The host name, and the path with its query.
    fn host_and_path(&self) -> Result<(String, String), &'static str> {
        let url = utf8_percent_encode(&self.url, CONTROLS)
            .to_string()
            .parse::<Uri>()
            .ok()
            .filter(|url| url.scheme().is_some());
        let url = url.ok_or(
            "`url` must be a whole URL as clients send it, such as https://www.example.org/a%20b.",
        )?;
        let name = url
            .host()
            .unwrap_or_default()
            .trim_end_matches('.')
            .to_ascii_lowercase();
        Ok((
            name,
            url.query().map_or(url.path().to_owned(), |query| {
                format!("{}?{query}", url.path())
            }),
        ))
    }

    /// What the query names under that host name and path.
    fn target(&self, name: &str, path: &str) -> Result<PurgeTarget, &'static str> {
        match (&self.group, self.prefix) {
            (None, false) => Ok(PurgeTarget::url(name, path)),
            (None, true) if path.ends_with('/') && !self.url.contains('?') => {
                Ok(PurgeTarget::prefix(name, path))
            }
            (None, true) => Err("A prefix must end in a slash, and cannot have a query."),
            (Some(group), false) if path == "/" && !group.is_empty() => {
                Ok(PurgeTarget::group(name, group))
            }
            (Some(_), _) => Err(
                "A group needs a name, and a URL without a path. It cannot be combined with a \
                 prefix.",
            ),
        }
    }
}

/// Adds the metrics of the cache. The bytes sent to clients are counted like those of a site.
pub(crate) fn register(
    registry: &mut Registry,
    CacheResponse {
        bytes,
        items,
        origins,
    }: &CacheResponse,
) {
    let labels = |name: &str, origin: &OriginResponse| {
        vec![("site", origin.domain.clone()), ("origin", name.to_owned())]
    };
    let by_site = |count: fn(&OriginResponse) -> u64| {
        Samples::Counters(
            origins
                .iter()
                .map(|(name, origin)| (labels(name, origin), count(origin)))
                .collect(),
        )
    };
    let mut requests = BTreeMap::new();
    let mut servers_down = BTreeMap::new();
    for (name, origin) in origins {
        for (result, count) in &origin.requests {
            requests.insert(
                [labels(name, origin), vec![("result", result.clone())]].concat(),
                *count,
            );
        }
        servers_down.insert(labels(name, origin), origin.down.len() as u64);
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
        by_site(|origin| origin.origin_requests),
    );
    registry.register(
        "origin_received_bytes",
        "Bytes in the bodies of an origin's responses",
        by_site(|origin| origin.origin_bytes),
    );
    let gauges = [
        (
            "http_cache_size_bytes",
            "Size of the HTTP cache on the disk",
            *bytes,
        ),
        (
            "http_cache_items",
            "URLs in the HTTP cache, plus the slices of large bodies",
            *items as u64,
        ),
    ];
    register_gauges(registry, &gauges);
}
