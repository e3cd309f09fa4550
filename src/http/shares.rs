//! The routes that create, list and revoke shared links: stored ones under `/-/links`, and signed
//! ones under `/-/shares`.

pub(crate) mod uploads;

use std::fmt::Display;

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use gossip_cdn_protocol::model::grant::link::{Creator, LinkCredential, PARAMETER};
use gossip_cdn_protocol::model::grant::scope::Right;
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

use crate::NO_STORE;
use crate::auth::may::AnyKey;
use crate::auth::{self, audit, freshness};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::links::base_url_of;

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
    audit(&request, Action::Admin);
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
        may_read: read.unwrap_or(quota.is_none()),
        quota,
    };
    options.check()?;
    let right = if options.may_read {
        Right::Read
    } else {
        Right::Create
    };
    let found = find_shared(
        &request,
        &service,
        &ShareQuery {
            blob,
            bucket,
            key,
            seconds,
        },
        right,
    )
    .await?;
    if options.password.is_some() && !found.is_private {
        return Err(Error::Conflict(
            "public",
            "This is public, so a password would not protect it. Make it private first.".to_owned(),
        )
        .into());
    }
    let (link, secret) =
        Box::pin(service.create_link(&principal, &found.shared, found.path.clone(), options))
            .await?;
    let uploads = quota
        .map(|bytes| format!(" for uploads of {bytes} bytes"))
        .unwrap_or_default();
    note(&request, |details| {
        details.change = Some(format!(
            "link {} until {}{uploads}",
            link.id(),
            rfc3339(link.until)
        ))
    });
    let described = ShareResponse {
        id: Some(link.id().to_string()),
        ..found.describe(&request, &service, secret, link.until)
    };
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(described))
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
            path: link.path,
            name: link.name,
            creator: match link.creator {
                Creator::AdminKey(_) => "admin".to_owned(),
                Creator::RootKey(_) => "root".to_owned(),
                Creator::Issued(id) => id.to_string(),
            },
            created: rfc3339(link.created),
            until: rfc3339(link.until),
            password: link.password.is_some(),
            read: link.may_read,
            quota: link.quota,
            used: link.used,
        });
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(LinksResponse {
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
    audit(&request, Action::Admin);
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
    audit(&request, Action::Admin);
    let found = find_shared(&request, &service, &query, Right::Read).await?;
    service.prepare_link(&found.shared).await?;
    let token = service.sign_link(&principal, &found.shared, query.seconds.unwrap_or(WEEK))?;
    note(&request, |details| {
        details.change = Some(format!(
            "link {} until {}",
            token.id(),
            rfc3339(token.claims.until)
        ))
    });
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(found.describe(&request, &service, token, token.claims.until)))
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
    audit(&request, Action::Admin);
    let incomplete = |_| {
        Error::Invalid(
            "bad-link",
            "This is not the token of a shared link. Check that you have copied all of it."
                .to_owned(),
        )
    };
    match token.parse().map_err(incomplete)? {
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

/// Something that exists, and that the client may share.
struct Shareable {
    shared: Shared,
    /// The path of its links.
    path: String,
    is_private: bool,
}

impl Shareable {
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

async fn find_shared(
    request: &HttpRequest,
    service: &Service,
    query: &ShareQuery,
    right: Right,
) -> Result<Shareable, Error> {
    service.require_locked()?;
    let (shared, resource) = target(service, query)?;
    // Only a reader may learn whether a file exists.
    let right = if matches!(shared, Shared::Blob(_)) {
        Right::Read
    } else {
        right
    };
    // What is public today may be private tomorrow, so the key itself must have the right.
    if service
        .authorize_fresh(
            &auth::principal(request),
            &freshness(request),
            right,
            resource,
        )
        .await?
        != Exposure::Private
    {
        return Err(Denial::Lacks(right).into());
    }
    let path = path_to(service, &shared).await?;
    note(request, |details| details.subject = Some(path.clone()));
    let has_public_files = match &shared {
        Shared::Folder { bucket, prefix } => service
            .buckets
            .bucket(bucket)?
            .is_some_and(|bucket| bucket.config.is_public_key(prefix)),
        Shared::Blob(_) => false,
    };
    Ok(Shareable {
        shared,
        path,
        is_private: !has_public_files
            && !service.allows(&Principal::Anonymous, Right::Read, resource),
    })
}

fn url_of(request: &HttpRequest, service: &Service, path: &str, token: impl Display) -> String {
    format!(
        "{}{path}?{PARAMETER}={token}",
        base_url_of(request, &service.settings)
    )
}

fn base_url_for_others(service: &Service) -> String {
    service
        .settings
        .https_url
        .as_ref()
        .unwrap_or(&service.settings.address)
        .clone()
}

/// What the query names, and the resource that the client must be allowed to read.
fn target<'a>(service: &Service, query: &'a ShareQuery) -> Result<(Shared, Resource<'a>), Error> {
    let owner = service.buckets.owner;
    match (&query.blob, &query.bucket, &query.key) {
        (Some(blob), None, None) => Ok(blob
            .parse()
            .map(|blob: BlobId| (Shared::Blob(blob), Resource::Blob(blob)))?),
        (None, Some(bucket), Some(key)) => {
            Object::new(bucket, key).validate().map_err(Error::Object)?;
            Ok(if is_folder(key) {
                (
                    Shared::Folder {
                        bucket: bucket.clone(),
                        prefix: key.clone(),
                    },
                    Resource::Listing(owner, bucket, key),
                )
            } else {
                (
                    Shared::Blob(service.buckets.id(bucket, key)),
                    Resource::Object(owner, bucket, key),
                )
            })
        }
        _ => Err(Error::Invalid(
            "bad-query",
            "Specify what to share with either the blob parameter, or both bucket and key."
                .to_owned(),
        )),
    }
}

/// The path of the link, which ends in the name of the file or folder. Fails if there is nothing to
/// share.
async fn path_to(service: &Service, shared: &Shared) -> Result<String, Error> {
    let blob = match shared {
        Shared::Blob(blob) => *blob,
        Shared::Folder { bucket, prefix } => {
            return service
                .buckets
                .bucket(bucket)?
                .map(|_| path_of(bucket, prefix))
                .ok_or(Error::UnknownBucket);
        }
    };
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or_else(|| {
        let no_object = "There is no such object. To share a folder, end its name with a slash.";
        if blob.is_of_key() {
            Error::NotFound("unknown-key", no_object.to_owned())
        } else {
            Error::UnknownBlob
        }
    })?;
    if winner.object().is_some_and(|object| object.is_archived) {
        let why = "This is an earlier version, but a link shows the current one. Upload it under \
                   another name, and share that.";
        return Err(Error::Conflict("earlier-version", why.to_owned()));
    }
    // A version that lost against a delete can still be read.
    record
        .versions()
        .iter()
        .find_map(|version| version.content.payload())
        .ok_or(Error::Deleted(winner.id()))?;
    Ok(link_of("", blob, winner.content.payload()))
}
