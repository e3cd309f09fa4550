//! The JSON API for buckets: it lists, creates and removes buckets, lists their keys, and makes them public or private.

pub(crate) mod keys;
pub(crate) mod objects;

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, patch, put};
use gossip_cdn_protocol::model::grant::Right;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::buckets::{BucketResponse, BucketsResponse, KeysResponse, ObjectResponse};
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::Bucket;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};
use serde::Deserialize;

use crate::auth::principal;
use crate::blobs::list::page_limit;
use crate::buckets::keys::bucket_name;
use crate::errors::HttpError;
use crate::links::origin_of;

const NO_STORE: (&str, &str) = ("Cache-Control", "no-store");

/// Which names to list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(crate) struct NamesQuery {
    /// Lists only names that start with this prefix.
    prefix: String,
    /// Groups keys into folders: keys that contain the delimiter after the prefix are listed as one entry per folder.
    /// Usually `/`. Ignored when listing buckets.
    delimiter: String,
    /// The pagination cursor: the value of `next` in the previous page.
    after: String,
    /// The page size, from 1 to 1000. The default is 100.
    limit: Option<usize>,
}

/// The new settings of a bucket.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct BucketChange {
    /// Whether anybody may read and list the bucket without a token.
    public: bool,
}

/// Lists the buckets.
#[utoipa::path(tag = "buckets", params(NamesQuery), responses((status = 200, description = "A page of buckets", body = BucketsResponse)))]
#[get("/-/buckets")]
pub(crate) async fn list_buckets(
    request: HttpRequest,
    query: Query<NamesQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let limit = page_limit(query.limit)?;
    let found = service.buckets.list(&query.prefix, &query.after, limit + 1)?;
    let next = (found.len() > limit).then(|| found[limit - 1].name.clone());
    let buckets = found.into_iter().take(limit).map(|bucket| shown(&request, &service, bucket)).collect();
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(BucketsResponse { buckets, next }))
}

/// Lists the keys of a bucket.
#[utoipa::path(tag = "buckets", params(("bucket" = String, Path, description = "The bucket's name"), NamesQuery),
    responses((status = 200, description = "A page of keys", body = KeysResponse),
        (status = 404, description = "The bucket does not exist", content_type = "application/problem+json")))]
#[get("/-/buckets/{bucket}")]
pub(crate) async fn list_keys(
    request: HttpRequest,
    name: Path<String>,
    query: Query<NamesQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let bucket = find(&request, &service, bucket_name(&name)?)?;
    let NamesQuery { prefix, delimiter, after, limit } = &*query;
    let page = service.buckets.keys(&name, KeyQuery { prefix, delimiter, after, limit: page_limit(*limit)? })?;
    let object = |ListedObject { key, stamp, hash, size, .. }| {
        let (id, created) = (service.buckets.id(&name, &key).to_string(), written(stamp, (service.wall)()));
        ObjectResponse { id, key, size, blake3: hash.to_string(), created }
    };
    let objects = page.objects.into_iter().map(object).collect();
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(KeysResponse { bucket, folders: page.folders, objects, next: page.next }))
}

/// Creates a private bucket.
#[utoipa::path(tag = "buckets", params(("bucket" = String, Path, description = "The bucket's name")),
    responses((status = 201, description = "The bucket was created", body = BucketResponse),
        (status = 200, description = "The bucket already exists and is unchanged", body = BucketResponse)))]
#[put("/-/buckets/{bucket}")]
pub(crate) async fn make_bucket(request: HttpRequest, name: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let is_new = service.buckets.make(authorized(&request, &service, Right::Write, &name)?).await?;
    Ok(if is_new { HttpResponse::Created() } else { HttpResponse::Ok() }.json(find(&request, &service, &name)?))
}

/// Makes a bucket public or private.
///
/// This requires both the read and the write right. Otherwise a write-only client could read a bucket by making it
/// public.
#[utoipa::path(tag = "buckets", params(("bucket" = String, Path, description = "The bucket's name"), BucketChange),
    responses((status = 200, description = "The setting was saved", body = BucketResponse),
        (status = 404, description = "The bucket does not exist", content_type = "application/problem+json")))]
#[patch("/-/buckets/{bucket}")]
pub(crate) async fn change_bucket(
    request: HttpRequest,
    name: Path<String>,
    change: Query<BucketChange>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.authorize(&principal(&request), Right::Read, Resource::Node)?;
    service.buckets.set_public(authorized(&request, &service, Right::Write, &name)?, change.public).await?;
    Ok(HttpResponse::Ok().json(find(&request, &service, &name)?))
}

/// Removes an empty bucket.
#[utoipa::path(tag = "buckets", params(("bucket" = String, Path, description = "The bucket's name")),
    responses((status = 204, description = "The bucket was removed"),
        (status = 404, description = "The bucket does not exist", content_type = "application/problem+json"),
        (status = 409, description = "The bucket is not empty", content_type = "application/problem+json")))]
#[delete("/-/buckets/{bucket}")]
pub(crate) async fn remove_bucket(request: HttpRequest, name: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    service.buckets.remove(authorized(&request, &service, Right::Delete, &name)?).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Checks that the client has that right on the bucket, and that its name is valid.
fn authorized<'a>(request: &HttpRequest, service: &Service, right: Right, name: &'a str) -> Result<&'a str, Error> {
    service.authorize(&principal(request), right, Resource::Bucket(service.buckets.owner, name)).and_then(|_| bucket_name(name))
}

fn find(request: &HttpRequest, service: &Service, name: &str) -> Result<BucketResponse, Error> {
    Ok(shown(request, service, service.buckets.bucket(name)?.ok_or(Error::UnknownBucket)?))
}

fn shown(request: &HttpRequest, service: &Service, bucket: Bucket) -> BucketResponse {
    BucketResponse {
        url: origin_of(request, &service.settings) + &path_of(&bucket.name, ""),
        created: rfc3339(bucket.created),
        public: bucket.config.is_public,
        needs_token: !bucket.config.is_public && !service.settings.is_read_freely(),
        name: bucket.name,
    }
}
