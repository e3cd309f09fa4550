//! The routes that create, list and revoke shared links: stored ones under `/-/links`, and signed
//! ones under `/-/shares`.

pub(crate) mod uploads;

use std::fmt::Display;

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use gossip_cdn_protocol::model::grant::Creator;
use gossip_cdn_protocol::model::grant::link::{LinkCredential, PARAMETER};
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::{BlobId, WallTime};
use gossip_cdn_schema::access::{LinkRequest, LinkResponse, LinksResponse, ShareResponse};
use gossip_cdn_schema::keys::{is_folder, path_of};
use gossip_cdn_schema::links::link_of;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::auth::{Denial, Exposure, LinkOptions, Principal, Resource, Shared};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth::may::AnyKey;
use crate::auth::{self, audit, freshness};
use crate::body::JsonBody;
use crate::errors::{HttpError, bad_query};
use crate::links::base_url_of;
use crate::{NO_STORE, uncached_json};

/// For how long a link is valid by default, in seconds.
pub(crate) const WEEK: u64 = 7 * 24 * 3600;

/// What to share: either a blob, or an object or folder in a bucket.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShareQuery {
    /// The GUID of the blob to share.
    blob: Option<String>,
    /// The bucket of the object or folder to share.
    bucket: Option<String>,
    /// The key of the object to share. A key that ends in a slash shares a folder, and an empty key
    /// the whole bucket.
    key: Option<String>,
    /// For how many seconds the link is valid; a week by default.
    seconds: Option<u64>,
}

/// Creates a short link that opens a blob, an object or a folder without a key, or takes uploads
/// into a folder.
#[utoipa::path(
    tag = "access",
    request_body = LinkRequest,
    responses(
        (status = 201, description = "The link", body = ShareResponse),
        (
            status = 404,
            description = "The blob or bucket does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The node is open, the folder takes no uploads, or there are too many \
                           links",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "Too few voting nodes are reachable",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/links")]
pub(crate) async fn create_link(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    JsonBody(body): JsonBody<LinkRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    audit(&request, Action::Routine);
    let LinkRequest {
        blob,
        bucket,
        key,
        seconds,
        name,
        password,
        quota,
        read,
    } = body;
    let options = LinkOptions {
        name,
        seconds: seconds.unwrap_or(WEEK),
        password,
        // By default, a link with an upload quota allows only uploads.
        may_read: read.unwrap_or(quota.is_none()),
        quota,
    };
    options.check()?;

    let right = if options.may_read {
        policy::Action::ListBucket
    } else {
        policy::Action::CreateObject
    };
    let query = ShareQuery {
        blob,
        bucket,
        key,
        seconds,
    };
    let shareable = find_shareable(&request, &service, &query, right).await?;
    if options.password.is_some() && !shareable.is_private {
        let detail = "This is public, so a password would not protect it. Make it private first.";
        return Err(Error::Conflict("public", detail.to_owned()).into());
    }

    let path = shareable.path.clone();
    let (link, secret) =
        Box::pin(service.create_link(&principal, &shareable.shared, path, options)).await?;
    let mut change = format!("link {} until {}", link.id(), rfc3339(link.until));
    if let Some(bytes) = quota {
        change += &format!(" for uploads of {bytes} bytes");
    }
    note(&request, |details| details.change = Some(change));

    let response = ShareResponse {
        id: Some(link.id().to_string()),
        ..shareable.describe(&request, &service, secret, link.until)
    };
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(response))
}

/// Lists the stored links of this key, or all of them for a key with the admin right.
#[utoipa::path(
    tag = "access",
    responses(
        (status = 200, description = "The links", body = LinksResponse),
        (
            status = 409,
            description = "The node is open, so it has no shared links",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/links")]
pub(crate) async fn list_links(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let links = service
        .list_links(&principal, &freshness(&request))
        .await?
        .into_iter()
        .map(|(link, secret)| LinkResponse {
            id: link.id().to_string(),
            url: secret.map(|secret| url_of(&request, &service, &link.path, secret)),
            path: link.path.clone(),
            name: link.name.clone(),
            creator: match link.creator {
                Creator::AdminKey(_) => "admin".to_owned(),
                Creator::RootKey(_) => "root".to_owned(),
                Creator::Issued(id) => id.to_string(),
                Creator::Subject(_) => service.person_behind(&link).unwrap_or_default(),
            },
            created: rfc3339(link.created),
            until: rfc3339(link.until),
            password: link.password.is_some(),
            read: link.may_read,
            quota: link.quota,
            used: link.used,
        });
    Ok(uncached_json(LinksResponse {
        links: links.collect(),
        node: base_url_for_others(&service),
    }))
}

/// Permanently revokes a stored link. This needs the key that created the link, or the admin right.
#[utoipa::path(
    tag = "access",
    params(("id" = String, Path, description = "The id of the link")),
    responses(
        (status = 204, description = "The link is revoked"),
        (
            status = 404,
            description = "There is no such link",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "Too few voting nodes are reachable",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/links/{id}")]
pub(crate) async fn revoke_link(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    audit(&request, Action::Routine);
    service.revoke_link(&principal, id.parse()?).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Creates a signed link that opens a blob, an object or a folder without a key. No node stores or
/// lists it.
#[utoipa::path(
    tag = "access",
    params(ShareQuery),
    responses(
        (status = 201, description = "The link", body = ShareResponse),
        (
            status = 404,
            description = "The blob or bucket does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The node is open, so it has no shared links",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The blob was deleted",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/shares")]
pub(crate) async fn share(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    query: Query<ShareQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    audit(&request, Action::Routine);
    let shareable = find_shareable(&request, &service, &query, policy::Action::ListBucket).await?;
    // This gives the bucket, if there is one, the incarnation that `sign_link` needs.
    service.prepare_link(&shareable.shared).await?;
    let seconds = query.seconds.unwrap_or(WEEK);
    let token = service.sign_link(&principal, &shareable.shared, seconds)?;

    let until = token.contents.until;
    let change = format!("link {} until {}", token.id(), rfc3339(until));
    note(&request, |details| details.change = Some(change));
    let response = shareable.describe(&request, &service, token, until);
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(response))
}

/// Permanently revokes the link with that token, of either kind. This needs the key that created
/// the link, or the admin right.
#[utoipa::path(
    tag = "access",
    params(("token" = String, Path, description = "The value of the link's share parameter")),
    responses(
        (
            status = 204,
            description = "The revocation is saved on this node and is replicating to the others",
        ),
        (
            status = 400,
            description = "The token is incomplete",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The node is open, or too many links are revoked",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/shares/{token}")]
pub(crate) async fn unshare(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    token: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    audit(&request, Action::Routine);
    let Ok(link) = token.parse() else {
        let detail =
            "This is not the token of a shared link. Check that you have copied all of it.";
        return Err(Error::Invalid("bad-link", detail.to_owned()).into());
    };
    match link {
        LinkCredential::Signed(token) => {
            note(&request, |details| {
                details.change = Some(format!("link {}", token.id()))
            });
            service.revoke_signed_link(&principal, &token).await?;
        }
        LinkCredential::Stored(secret) => {
            note(&request, |details| {
                details.change = Some(format!("link {}", secret.id()))
            });
            service.revoke_link(&principal, secret.id()).await?;
        }
    }
    Ok(HttpResponse::NoContent().finish())
}

/// A file or a folder that exists, and that the client may share.
struct Shareable {
    shared: Shared,
    /// The path in the URL of a link to it.
    path: String,
    /// Whether a client needs a key or a link to read it.
    is_private: bool,
}

impl Shareable {
    /// Describes the link with `token`, which is valid until `until`.
    fn describe(
        &self,
        request: &HttpRequest,
        service: &Service,
        token: impl Display,
        until: WallTime,
    ) -> ShareResponse {
        let url = url_of(request, service, &self.path, token);
        ShareResponse {
            id: None,
            url,
            node: base_url_for_others(service),
            until: rfc3339(until),
            private: self.is_private,
        }
    }
}

/// Finds the file or folder that `query` names. Fails if it does not exist, or if the client's key
/// lacks the right to share it.
///
/// A folder needs `folder_right`. A file always needs the read right, because only a reader may
/// learn whether it exists.
async fn find_shareable(
    request: &HttpRequest,
    service: &Service,
    query: &ShareQuery,
    folder_right: policy::Action,
) -> Result<Shareable, Error> {
    service.require_locked()?;
    let (shared, resource) = parse_target(service, query)?;
    let right = match shared {
        Shared::Blob(_) => policy::Action::GetObject,
        Shared::Folder { .. } => folder_right,
    };
    // For uploads, check only the folder's own key, and not all keys under it. A policy may deny
    // parts of the folder, because each upload is checked again.
    let checked = if let Resource::Listing(owner, bucket, prefix) = resource
        && right == policy::Action::CreateObject
    {
        Resource::Object(owner, bucket, prefix)
    } else {
        resource
    };
    let principal = auth::principal(request);
    let exposure = service
        .authorize_fresh(&principal, &freshness(request), right, checked)
        .await?;
    // The check also passes if the resource is public. But it may be private tomorrow, so the
    // access key itself must have the right. The service checks that again for each visitor.
    if exposure != Exposure::Private {
        return Err(Denial::Lacks(right).into());
    }

    let path = path_to(service, &shared).await?;
    note(request, |details| details.subject = Some(path.clone()));

    let reading = match shared {
        Shared::Blob(_) => policy::Action::GetObject,
        Shared::Folder { .. } => policy::Action::ListBucket,
    };
    let has_public_files = match &shared {
        Shared::Folder { bucket, prefix } => match service.buckets.bucket(bucket)? {
            Some(bucket) => {
                let prefixes = bucket.config.public_prefixes(&bucket.name);
                prefixes.iter().any(|public| prefix.starts_with(public))
            }
            None => false,
        },
        Shared::Blob(_) => false,
    };
    let is_public = has_public_files || service.allows(&Principal::ANONYMOUS, reading, resource);
    Ok(Shareable {
        shared,
        path,
        is_private: !is_public,
    })
}

/// Returns the URL of the shared link with `path` and `token`.
fn url_of(request: &HttpRequest, service: &Service, path: &str, token: impl Display) -> String {
    format!(
        "{}{path}?{PARAMETER}={token}",
        base_url_of(request, &service.settings)
    )
}

/// Returns the base URL at which other people can reach this node: its HTTPS URL if it has one, and
/// otherwise its address.
fn base_url_for_others(service: &Service) -> String {
    service
        .settings
        .https_url
        .as_ref()
        .unwrap_or(&service.settings.address)
        .clone()
}

/// Returns what `query` asks to share, and the resource on which the client needs a right for that.
fn parse_target<'a>(
    service: &Service,
    query: &'a ShareQuery,
) -> Result<(Shared, Resource<'a>), Error> {
    let owner = service.buckets.owner;
    match (&query.blob, &query.bucket, &query.key) {
        (Some(blob), None, None) => {
            let blob: BlobId = blob.parse()?;
            Ok((Shared::Blob(blob), Resource::Blob(blob)))
        }
        (None, Some(bucket), Some(key)) => {
            Object::new(bucket, key).validate().map_err(Error::Object)?;
            if is_folder(key) {
                let folder = Shared::Folder {
                    bucket: bucket.clone(),
                    prefix: key.clone(),
                };
                Ok((folder, Resource::Listing(owner, bucket, key)))
            } else {
                let blob = service.buckets.id(bucket, key);
                Ok((Shared::Blob(blob), Resource::Object(owner, bucket, key)))
            }
        }
        _ => Err(bad_query(
            "Specify what to share with either the blob parameter, or both bucket and key.",
        )),
    }
}

/// Returns the path of a link to `shared`, which ends in the name of the file or folder. Fails if
/// the bucket or the file does not exist.
async fn path_to(service: &Service, shared: &Shared) -> Result<String, Error> {
    match shared {
        Shared::Blob(blob) => path_to_file(service, *blob).await,
        Shared::Folder { bucket, prefix } => match service.buckets.bucket(bucket)? {
            Some(_) => Ok(path_of(bucket, prefix)),
            None => Err(Error::UnknownBucket),
        },
    }
}

/// Returns the path of a link to `blob`. Fails if the blob is unknown or deleted, or is an earlier
/// (archived) version of an object.
async fn path_to_file(service: &Service, blob: BlobId) -> Result<String, Error> {
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let Some(winner) = record.winner() else {
        // A GUID that is derived from a bucket and a key names an object.
        if blob.is_of_key() {
            let why = "There is no such object. To share a folder, end its name with a slash.";
            return Err(Error::NotFound("unknown-key", why.to_owned()));
        }
        return Err(Error::UnknownBlob);
    };
    if winner.object().is_some_and(|object| object.is_archived) {
        let why = "This is an earlier version, but a link shows the current one. Upload it under \
                   another name, and share that.";
        return Err(Error::Conflict("earlier-version", why.to_owned()));
    }

    // Even if the winner is a deletion, a concurrent write that lost against it can still be read,
    // and so it can be shared.
    let has_content = record
        .versions()
        .iter()
        .any(|version| version.content.payload().is_some());
    if !has_content {
        return Err(Error::Deleted(winner.id()));
    }
    Ok(link_of("", blob, winner.content.payload()))
}
