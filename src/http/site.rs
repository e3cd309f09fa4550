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
use gossip_cdn_protocol::model::grant::policy::Action;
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
use crate::blobs::download::{self, Download, DownloadQuery};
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

/// Responds to a `GET` or `HEAD` of an object or a folder. If that is missing or deleted, sends the
/// bucket's `404.html` where possible. The caller must have authorized the read.
pub(crate) async fn respond(
    request: &HttpRequest,
    service: &Data<Service>,
    path: &KeyPath,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let result = if is_folder(&path.key) {
        serve_folder(request, service, path, policy).await
    } else {
        serve_file(request, service, path, policy).await
    };
    let not_found = match result {
        Err(Error::UnknownBlob) => Error::UnknownKey,
        Err(Error::Deleted(version)) => Error::Deleted(version),
        result => return result,
    };

    // A request with a shared link gets no error page, because the page could leak the link in its
    // URL to another server.
    let page = path.with_key("404.html".to_owned());
    let may_send_page = auth::carried_link(request).is_none()
        && auth::check(request, Action::GetObject, page.resource()).is_ok();
    if may_send_page {
        let status = StatusCode::NOT_FOUND;
        if let Some(response) =
            download::send_whole(request, service, page.id(), policy, status).await?
        {
            return Ok(response);
        }
    }

    // If not even the bucket's top folder exists, report an unknown path, not a missing object.
    let top_folder = path.with_key(String::new());
    if has_folder(service, &top_folder)? {
        Err(not_found)
    } else {
        Err(Error::UnknownPath)
    }
}

/// Responds with the object at `path`. If there is no such object but a folder of that name, may
/// redirect to the folder.
async fn serve_file(
    request: &HttpRequest,
    service: &Service,
    path: &KeyPath,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let started = Instant::now();
    let blob = path.id();
    let current = service.find_live(blob)?;
    // This node may be behind, so catch up (a read barrier) before concluding that the object is
    // missing. `has_object` and `download::find` below then look again.
    if current.is_none() {
        service
            .barriers
            .after_miss(&auth::freshness(request), path.resource())
            .await?;
        if expects_folder_redirect(request, service, policy)
            && !has_object(service, path)?
            && has_folder(service, &path.with_key(format!("{}/", path.key)))?
        {
            return Ok(redirect_to_folder(request));
        }
    }

    let mut query: DownloadQuery = query_of(request);
    // Pages write `app.css?version=2` to get past caches, so ignore a value that is not a version
    // id.
    query.version = query
        .version
        .filter(|version| version.parse::<VersionId>().is_ok());
    let found = match current.filter(|_| query.version.is_none()) {
        Some(current) => current,
        None => download::find(request, service, blob, &query).await?,
    };
    Download {
        request,
        service,
        query: &query,
        file_name: None,
        policy,
        started,
    }
    .send(found)
    .await
}

/// Returns whether the client should be redirected from `/docs` to the folder `/docs/`.
///
/// All clients are, except a program that sends neither an access key nor a query, outside a site.
/// That may be an anonymous S3 client, which expects a 404 because a folder is not an object.
fn expects_folder_redirect(
    request: &HttpRequest,
    service: &Service,
    policy: ContentPolicy,
) -> bool {
    let is_browser = accept::form(request.headers()) == accept::Form::Html;
    let has_query = request.uri().query().is_some();
    let has_key = service.settings.is_locked && auth::principal(request).has_key();
    is_browser || policy == ContentPolicy::Site || has_query || has_key
}

/// Responds with a folder's zip archive, QR code, `index.html` or file listing.
async fn serve_folder(
    request: &HttpRequest,
    service: &Data<Service>,
    path: &KeyPath,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let FolderQuery { qr, after, .. } = query_of(request);
    let index = path.with_key(format!("{}index.html", path.key));
    let listing = Resource::Listing(path.owner, &path.bucket, &path.key);
    let is_site = policy == ContentPolicy::Site;

    // If there is nothing to show, this node may be behind. `after_miss` lets it catch up, and
    // returns true if it is worth looking again.
    let mut exists = has_folder(service, path)?;
    let mut has_index = has_object(service, &index)?;
    let has_content =
        exists && (has_index || auth::check(request, Action::ListBucket, listing).is_ok());
    if !has_content {
        let freshness = auth::freshness(request);
        if service
            .barriers
            .after_miss(&freshness, path.resource())
            .await?
        {
            exists = has_folder(service, path)?;
            has_index = has_object(service, &index)?;
        }
    }

    // A shared link opens its folder even while that is empty.
    if !exists && auth::principal(request).link().is_none() {
        return Err(Error::UnknownBlob);
    }
    if path.key.is_empty() && !request.path().ends_with('/') {
        return Ok(redirect_to_folder(request));
    }
    if wants_zip(request) {
        auth::check(request, Action::ListBucket, listing)?;
        return zip::respond(request, service, path).await;
    }
    if qr.as_deref().is_some_and(is_set) && !is_site {
        if has_index {
            auth::check(request, Action::GetObject, index.resource())?;
        } else {
            auth::check(request, Action::ListBucket, listing)?;
        }
        return qr_code(request, service, request.path());
    }
    // With a shared link, the relative links of `index.html` would lack the token. Such a client
    // gets the listing instead.
    if has_index && auth::carried_link(request).is_none() {
        auth::check(request, Action::GetObject, index.resource())?;
        return serve_file(request, service, &index, policy).await;
    }

    auth::check(request, Action::ListBucket, listing)?;
    // Under the name of a site, a query belongs to the page, so there are no thumbnails.
    let has_gallery = !is_site && accept::form(request.headers()) == accept::Form::Html;
    let after = after.unwrap_or_default();
    listing::respond(request, service, path, &after, has_gallery).await
}

/// Returns whether a request for a folder asks for its zip archive.
fn wants_zip(request: &HttpRequest) -> bool {
    let FolderQuery { zip, .. } = query_of(request);
    zip.as_deref().is_some_and(is_set)
}

/// Parses the query string. A query that cannot be parsed counts as empty, because it may be meant
/// for a page's script.
fn query_of<T: DeserializeOwned + Default>(request: &HttpRequest) -> T {
    Query::from_query(request.query_string())
        .map(Query::into_inner)
        .unwrap_or_default()
}

/// Returns whether an object with the key of `path` exists.
fn has_object(service: &Service, path: &KeyPath) -> Result<bool, Error> {
    Ok(service
        .buckets
        .of(path.owner)
        .object(&path.bucket, &path.key)?
        .is_some())
}

/// Returns whether the folder at `path` exists.
fn has_folder(service: &Service, path: &KeyPath) -> Result<bool, Error> {
    Ok(service
        .buckets
        .of(path.owner)
        .has_folder(&path.bucket, &path.key)?)
}

/// Redirects to the same URL with a slash at the end of the path. The location is relative, so that
/// a path such as `//example.org` cannot lead to another host.
fn redirect_to_folder(request: &HttpRequest) -> HttpResponse {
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
