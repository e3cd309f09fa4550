//! The routes that create and revoke shared links.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, post};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::grant::link::{PARAMETER, SignedLink};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_schema::access::ShareResponse;
use gossip_cdn_schema::keys::{is_folder, path_of};
use gossip_cdn_schema::links::link_of;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::auth::{Denial, Exposure, Principal, Resource, Shared};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::NO_STORE;
use crate::auth::may::AnyKey;
use crate::auth::{audit, freshness};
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
    /// The key of the object to share. A key that ends in a slash shares a folder, and an empty key the whole bucket.
    key: Option<String>,
    /// For how many seconds the link is valid; a week by default.
    seconds: Option<u64>,
}

/// Creates a link that opens a blob, an object or a folder without a key, until the link expires or is revoked.
#[utoipa::path(tag = "access", params(ShareQuery), responses((status = 201, description = "The link", body = ShareResponse),
    (status = 404, description = "The blob or bucket does not exist", content_type = "application/problem+json"),
    (status = 409, description = "The node is open, so it has no shared links", content_type = "application/problem+json"),
    (status = 410, description = "The blob was deleted", content_type = "application/problem+json")))]
#[post("/shares")]
pub(crate) async fn share(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    query: Query<ShareQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    audit(&request, Action::Admin);
    service.require_locked()?;
    let (shared, resource) = target(&service, &query)?;
    // What is public today may be private tomorrow, so the key itself must have the right.
    if service.authorize_fresh(&principal, &freshness(&request), Right::Read, resource).await? != Exposure::Private {
        return Err(Denial::Lacks(Right::Read).into());
    }
    let path = path_to(&service, &shared).await?;
    service.prepare_link(&shared).await?;
    let token = service.create_link(&principal, &shared, query.seconds.unwrap_or(WEEK))?;
    note(&request, |details| {
        details.subject = Some(path.clone());
        details.change = Some(format!("link {} until {}", token.id(), rfc3339(token.claims.until)));
    });
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(ShareResponse {
        url: format!("{}{path}?{PARAMETER}={token}", base_url_of(&request, &service.settings)),
        node: service.settings.https_url.as_ref().unwrap_or(&service.settings.address).clone(),
        until: rfc3339(token.claims.until),
        private: !service.allows(&Principal::Anonymous, Right::Read, resource),
    }))
}

/// Permanently revokes one shared link. This needs the key that created the link, or the admin right.
#[utoipa::path(tag = "access", params(("token" = String, Path, description = "The value of the link's share parameter")),
    responses((status = 204, description = "The revocation is saved on this node and is replicating to the others"),
        (status = 400, description = "The token is incomplete", content_type = "application/problem+json"),
        (status = 409, description = "The node is open, or too many links are revoked", content_type = "application/problem+json")))]
#[delete("/shares/{token}")]
pub(crate) async fn unshare(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    token: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    audit(&request, Action::Admin);
    let incomplete =
        |_| Error::Invalid("bad-link", "This is not the token of a shared link. Check that you have copied all of it.".to_owned());
    let token = token.parse::<SignedLink>().map_err(incomplete)?;
    note(&request, |details| details.change = Some(format!("link {}", token.id())));
    service.revoke_link(&principal, &token).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// What the query names, and the resource that the client must be allowed to read.
fn target<'a>(service: &Service, query: &'a ShareQuery) -> Result<(Shared, Resource<'a>), Error> {
    let owner = service.buckets.owner;
    match (&query.blob, &query.bucket, &query.key) {
        (Some(blob), None, None) => Ok(blob.parse().map(|blob: BlobId| (Shared::Blob(blob), Resource::Blob(blob)))?),
        (None, Some(bucket), Some(key)) => {
            Object::new(bucket, key).validate().map_err(Error::Object)?;
            Ok(if is_folder(key) {
                (Shared::Folder { bucket: bucket.clone(), prefix: key.clone() }, Resource::Listing(owner, bucket, key))
            } else {
                (Shared::Blob(service.buckets.id(bucket, key)), Resource::Object(owner, bucket, key))
            })
        }
        _ => Err(Error::Invalid("bad-query", "Specify what to share with either the blob parameter, or both bucket and key.".to_owned())),
    }
}

/// The path of the link, which ends in the name of the file or folder. Fails if there is nothing to share.
async fn path_to(service: &Service, shared: &Shared) -> Result<String, Error> {
    let blob = match shared {
        Shared::Blob(blob) => *blob,
        Shared::Folder { bucket, prefix } => {
            return service.buckets.bucket(bucket)?.map(|_| path_of(bucket, prefix)).ok_or(Error::UnknownBucket);
        }
    };
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or_else(|| {
        let no_object = "There is no such object. To share a folder, end its name with a slash.";
        if blob.is_of_key() { Error::NotFound("unknown-key", no_object.to_owned()) } else { Error::UnknownBlob }
    })?;
    // A version that lost against a delete can still be read.
    record.versions().iter().find_map(|version| version.content.payload()).ok_or(Error::Deleted(winner.id()))?;
    Ok(link_of("", blob, winner.content.payload()))
}
