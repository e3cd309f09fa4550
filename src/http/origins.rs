//! The HTTP cache as the API sees it: requests under the name of an origin, `POST /-/purges`, and the cache's metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix_web::http::Uri;
use actix_web::web::{Data, Payload, Query};
use actix_web::{HttpRequest, HttpResponse, post};
use gossip_cdn_cache::{Origin, Worker};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::purge::PurgeTarget;
use gossip_cdn_schema::cache::{CacheResponse, OriginResponse, PurgeResponse};
use gossip_cdn_server::exposition::{Samples, register_gauges};
use gossip_cdn_server::request::{self, Action, metrics};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::is_host_name;
use prometheus_client::registry::Registry;
use serde::Deserialize;

use crate::auth::may::AnyKey;
use crate::errors::{HttpError, problem};
use crate::{NO_STORE, auth, operations};

/// What to purge.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PurgeQuery {
    /// The URL as clients request it, such as `https://www.example.org/news/1?page=2`. Its scheme and port do not matter.
    url: String,
    /// Purges everything below the URL instead, which must end in a slash.
    #[serde(default)]
    prefix: bool,
    /// Purges the responses of this group instead. The URL then only gives the host name.
    group: Option<String>,
}

/// Answers a request under the name of an origin. No API answers there, and no key is needed.
pub async fn serve_origin(client: &HttpRequest, body: Payload, worker: Data<Worker>, origin: Arc<Origin>) -> HttpResponse {
    request::note(client, |details| details.kind = operations::on_file("cache", client.method()));
    let answer = match admit(client) {
        Ok(()) => gossip_cdn_cache::serve(worker, Arc::clone(&origin), client, body).await,
        Err(error) => Err(problem(&error)),
    };
    let answer = answer.unwrap_or_else(HttpResponse::from_error);
    metrics::count_for_site(client, &origin.name, &answer);
    answer
}

fn admit(client: &HttpRequest) -> Result<(), Error> {
    let service = auth::service_of(client)?;
    if auth::has_own_key(client, service) {
        let why = "This host name belongs to another server, which must not get a key of this network. Use the node's own address.";
        return Err(Error::Invalid("key-for-origin", why.to_owned()));
    }
    auth::admit_visitor(client, service)
}

/// Purges a URL, a prefix or a group from the HTTP caches of all your nodes.
///
/// It needs the write right on all buckets, or on the host name as if it were a bucket, if that name has a dot.
#[utoipa::path(tag = "cache", params(PurgeQuery),
    responses((status = 200, description = "The purge is in force here, and at the nodes that have confirmed it", body = PurgeResponse),
        (status = 404, description = "This node has no origin for that host name", content_type = "application/problem+json")))]
#[post("/-/purges")]
pub(crate) async fn purge(
    _key: AnyKey,
    request: HttpRequest,
    query: Query<PurgeQuery>,
    worker: Data<Worker>,
) -> Result<HttpResponse, HttpError> {
    let (name, target) = query.target().map_err(|why| Error::Invalid("bad-query", why.to_owned()))?;
    auth::audit(&request, Action::Admin);
    request::note(&request, |details| details.subject = Some(name.clone()));
    auth::check(&request, Right::Write, if is_host_name(&name) { Resource::Bucket(&name) } else { Resource::Node })?;
    if worker.cache.origin(&name).is_none() {
        return Err(Error::NotFound("no-origin", format!("This node has no origin for {name}. Check the URL, and --origin.")).into());
    }
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(worker.purge(vec![target]).await))
}

impl PurgeQuery {
    /// The host name, and what the query names under it.
    fn target(&self) -> Result<(String, PurgeTarget), &'static str> {
        let url = self.url.parse::<Uri>().ok().filter(|url| url.scheme().is_some() && self.url.is_ascii());
        let url =
            url.ok_or("`url` must be a whole URL as clients send it, with percent-encoding, such as https://www.example.org/a%20b.")?;
        let name = url.host().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let path = url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        let target = match (&self.group, self.prefix) {
            (None, false) => PurgeTarget::url(&name, &path),
            (None, true) if path.ends_with('/') && url.query().is_none() => PurgeTarget::prefix(&name, &path),
            (None, true) => return Err("A prefix must end in a slash, and cannot have a query."),
            (Some(group), false) if path == "/" && !group.is_empty() => PurgeTarget::group(&name, group),
            (Some(_), _) => return Err("A group needs a name, and a URL without a path. It cannot be combined with a prefix."),
        };
        Ok((name, target))
    }
}

/// Adds the metrics of the cache. The bytes sent to clients are counted like those of a site.
pub(crate) fn register(registry: &mut Registry, CacheResponse { bytes, items, origins }: &CacheResponse) {
    let site = |name: &String| vec![("site", name.clone())];
    let by_site =
        |count: fn(&OriginResponse) -> u64| Samples::Counters(origins.iter().map(|(name, origin)| (site(name), count(origin))).collect());
    let mut requests = BTreeMap::new();
    for (name, origin) in origins {
        requests.extend(origin.requests.iter().map(|(result, count)| ([site(name), vec![("result", result.clone())]].concat(), *count)));
    }
    registry.register("http_cache_requests", "Requests of clients under the name of an origin, by result", Samples::Counters(requests));
    registry.register("origin_requests", "Requests sent to an origin", by_site(|origin| origin.origin_requests));
    registry.register("origin_received_bytes", "Bytes in the bodies of an origin's responses", by_site(|origin| origin.origin_bytes));
    let gauges = [
        ("http_cache_size_bytes", "Size of the HTTP cache on the disk", *bytes),
        ("http_cache_items", "URLs in the HTTP cache, plus the slices of large bodies", *items as u64),
    ];
    register_gauges(registry, &gauges);
}
