//! Serves a bucket as a static web site.
//!
//! 1. A path that names an object returns that object. A path that names a folder but lacks the
//!    final slash is redirected, for example from `/docs` to `/docs/`, unless a program without a
//!    key asks for it without a query, at the node's own name.
//! 2. A folder returns its `index.html`, or a list of its files if it has no `index.html`. With
//!    `?zip`, a folder returns a zip archive of its files.
//! 3. Any other path gets status 404, with the bucket's `404.html` as the body if there is such an
//!    object, and the URL has no shared link.
//! 4. Under a host name of its own, a bucket has further rules: see `hosts`.

mod hosts;
mod listing;
mod zip;

use actix_web::http::{StatusCode, header};
use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::VersionId;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::keys::{base_name, is_folder};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

pub use self::hosts::serve_visitor;
use crate::auth;
use crate::auth::may::Target as _;
use crate::blobs::download::{self, DownloadQuery};
use crate::blobs::holders::qr_code;
use crate::key_path::KeyPath;
use crate::syntax::accept;
use crate::syntax::flags::is_set;

/// The query of a folder.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct FolderQuery {
    /// Downloads a folder, including its subfolders, as a zip archive.
    zip: Option<String>,
    /// Returns the link of a folder as a QR code.
    qr: Option<String>,
    /// The pagination cursor of a folder listing: the page starts after this key.
    after: Option<String>,
}

/// Answers a `GET` or `HEAD` of a client that may read the bucket.
pub(crate) async fn answer(
    request: &HttpRequest,
    service: &Data<Service>,
    path: &KeyPath,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let found = if is_folder(&path.key) {
        folder(request, service, path, policy).await
    } else {
        file(request, service, path, policy).await
    };
    let Err(error @ (Error::UnknownBlob | Error::Deleted(_))) = found else {
        return found;
    };
    let page = path.with_key("404.html".to_owned());
    if auth::carried_link(request).is_none()
        && auth::check(request, Right::Read, page.resource()).is_ok()
        && let Some(page) =
            download::whole(request, service, page.id(), policy, StatusCode::NOT_FOUND).await?
    {
        return Ok(page);
    }
    if !has_folder(service, &path.with_key(String::new()))? {
        return Err(Error::UnknownPath);
    }
    Err(if matches!(error, Error::UnknownBlob) {
        Error::UnknownKey
    } else {
        error
    })
}

async fn file(
    request: &HttpRequest,
    service: &Service,
    path: &KeyPath,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let started = Instant::now();
    let blob = path.id();
    let winner = service.find_live(blob)?;
    if winner.is_none() {
        service
            .barriers
            .after_miss(&auth::freshness(request), path.resource())
            .await?;
        // To a program without a key, a URL without a query is one of S3, and a folder is no
        // object.
        let is_navigation = accept::form(request.headers()) == accept::Form::Html
            || policy == ContentPolicy::Site
            || request.uri().query().is_some();
        if (is_navigation
            || auth::principal(request).require_key().is_ok() && service.settings.is_locked)
            && !has_object(service, path)?
            && has_folder(service, &path.with_key(format!("{}/", path.key)))?
        {
            return Ok(add_slash(request));
        }
    }
    let mut query: DownloadQuery = query_of(request);
    // Pages write `app.css?version=2` to get past caches.
    query.version = query
        .version
        .filter(|version| version.parse::<VersionId>().is_ok());
    let found = match winner.filter(|_| query.version.is_none()) {
        Some(winner) => winner,
        None => download::find(request, service, blob, &query).await?,
    };
    download::send(request, service, (found, started), None, &query, policy).await
}

async fn folder(
    request: &HttpRequest,
    service: &Data<Service>,
    path: &KeyPath,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let FolderQuery { zip, qr, after } = query_of(request);
    let index = path.with_key(format!("{}index.html", path.key));
    let may_list = || {
        auth::check(
            request,
            Right::Read,
            Resource::Listing(path.owner, &path.bucket, &path.key),
        )
    };
    let look = || Ok::<_, Error>((has_folder(service, path)?, has_object(service, &index)?));
    let (mut exists, mut has_index) = look()?;
    let is_miss = !exists || !has_index && may_list().is_err();
    if is_miss
        && service
            .barriers
            .after_miss(&auth::freshness(request), path.resource())
            .await?
    {
        (exists, has_index) = look()?;
    }
    if !exists && auth::principal(request).link().is_none() {
        Err(Error::UnknownBlob)
    } else if path.key.is_empty() && !request.path().ends_with('/') {
        Ok(add_slash(request))
    } else if zip.as_deref().is_some_and(is_set) {
        may_list()?;
        zip::answer(request, service, path).await
    } else if qr.as_deref().is_some_and(is_set) && policy != ContentPolicy::Site {
        if has_index {
            auth::check(request, Right::Read, index.resource())
        } else {
            may_list()
        }?;
        qr_code(request, service, request.path())
    } else if has_index && auth::carried_link(request).is_none() {
        // With a shared link, the page's relative links would lack the token. Such a client gets
        // the list instead.
        auth::check(request, Right::Read, index.resource())?;
        file(request, service, &index, policy).await
    } else {
        may_list()?;
        // Under the name of a site, a query belongs to the page, so there are no thumbnails.
        let has_gallery =
            policy != ContentPolicy::Site && accept::form(request.headers()) == accept::Form::Html;
        listing::answer(
            request,
            service,
            path,
            &after.unwrap_or_default(),
            has_gallery,
        )
        .await
    }
}

/// A query that the node cannot read counts as empty, because it may be meant for a page's script.
fn query_of<T: DeserializeOwned + Default>(request: &HttpRequest) -> T {
    Query::from_query(request.query_string())
        .map(Query::into_inner)
        .unwrap_or_default()
}

fn has_object(service: &Service, path: &KeyPath) -> Result<bool, Error> {
    Ok(service
        .buckets
        .of(path.owner)
        .object(&path.bucket, &path.key)?
        .is_some())
}

fn has_folder(service: &Service, path: &KeyPath) -> Result<bool, Error> {
    Ok(service
        .buckets
        .of(path.owner)
        .has_folder(&path.bucket, &path.key)?)
}

/// Sends the client to the folder. The address is relative, so no path such as `//example.org`
/// leads to another host.
fn add_slash(request: &HttpRequest) -> HttpResponse {
    let query = request
        .uri()
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    HttpResponse::Found()
        .insert_header((
            header::LOCATION,
            format!("./{}/{query}", base_name(request.path())),
        ))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .finish()
}
