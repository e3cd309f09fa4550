//! The JSON API for buckets: it lists, creates and removes buckets, lists their keys, and changes
//! their settings.

pub(crate) mod imports;
pub(crate) mod objects;
pub(crate) mod versions;

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, patch, put};
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::buckets::{
    BucketResponse, BucketsResponse, Consistency, KeysResponse, ObjectResponse,
};
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::keys::{is_folder, path_of};
use gossip_cdn_schema::site::Series;
use gossip_cdn_schema::size::Size;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};
use serde::Deserialize;

use crate::NO_STORE;
use crate::auth;
use crate::auth::may::{
    AnyKey, May, MayAdmin, MayCreate, MayDelete, MayRead, PartOfBucket, WholeBucket,
};
use crate::blobs::download::StaleQuery;
use crate::blobs::list::page_limit;
use crate::errors::HttpError;
use crate::links::base_url_of;

/// Which names to list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(crate) struct NamesQuery {
    /// Lists only names that start with this prefix.
    prefix: String,
    /// Groups keys into folders: keys that contain the delimiter after the prefix are listed as one
    /// entry per folder. Usually `/`. Ignored when listing buckets.
    delimiter: String,
    /// The pagination cursor: the value of `next` in the previous page.
    after: String,
    /// The page size, from 1 to 1000. The default is 100.
    limit: Option<usize>,
}

/// The settings to change. All other settings stay as they are.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct BucketChange {
    /// Whether everybody may read the objects under `prefix`.
    public: Option<bool>,
    /// The key prefix to make public or private, ending in a slash; the whole bucket by default.
    #[serde(default)]
    prefix: String,
    /// Whether everybody may also list the public objects, and download them as a zip archive.
    listable: Option<bool>,
    /// The most bytes that the bucket may hold, such as `1000000` or `10GiB`. `none` removes this
    /// quota.
    max_bytes: Option<String>,
    /// The most objects that the bucket may hold. `none` removes this quota.
    max_objects: Option<String>,
    /// For how long to keep overwritten and deleted objects: a number of days such as `30d`, or
    /// `forever`. `off` keeps no further versions.
    keep_versions: Option<String>,
    /// The longest retention that anybody may give a version: a number of days such as `90d`.
    /// `none` removes the limit.
    max_retention: Option<String>,
    /// Whether a key that may upload may also make its objects public, with the ACL `public-read`.
    public_uploads: Option<bool>,
    /// Whether the ACL of an S3 upload is accepted and has no effect, as at MinIO. Existing objects
    /// do not change.
    ignore_acls: Option<bool>,
    /// Whether new objects are compressed on disk, if that saves space. Clients read the same bytes
    /// either way.
    compression: Option<bool>,
    /// Only check the values, and change nothing.
    dry_run: Option<bool>,
    /// The consistency mode. Only an empty bucket can become strong.
    #[param(inline)]
    consistency: Option<Consistency>,
}

/// The settings of a new bucket.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewBucket {
    /// The consistency mode; strong by default. Like every setting, `eventual` needs the admin
    /// right.
    #[param(inline)]
    consistency: Option<Consistency>,
}

/// How to remove a bucket.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RemovalQuery {
    /// Only check that the bucket could be removed if it were empty, and change nothing.
    dry_run: bool,
}

/// Lists the buckets.
#[utoipa::path(
    tag = "buckets",
    params(NamesQuery, StaleQuery),
    responses(
        (status = 200, description = "A page of buckets", body = BucketsResponse),
        (
            status = 503,
            description = "Too few voting nodes are reachable",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/buckets")]
pub(crate) async fn list_buckets(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    query: Query<NamesQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let limit = page_limit(query.limit)?;
    let found = service
        .buckets_of(
            &principal,
            &auth::freshness(&request),
            (&query.prefix, &query.after, limit + 1),
        )
        .await?;
    let next = (found.len() > limit).then(|| found[limit - 1].name.clone());
    let buckets = found
        .into_iter()
        .take(limit)
        .map(|bucket| shown(&request, &service, bucket))
        .collect::<Result<_, _>>()?;
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(BucketsResponse { buckets, next }))
}

/// Lists the keys of a bucket.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), NamesQuery, StaleQuery),
    responses(
        (status = 200, description = "A page of keys", body = KeysResponse),
        (
            status = 503,
            description = "The bucket is strong, and too few voting nodes are reachable",
            content_type = "application/problem+json",
        ),
        (
            status = 404,
            description = "The bucket does not exist",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/buckets/{bucket}")]
pub(crate) async fn list_keys(
    _key: AnyKey,
    May(PartOfBucket(name)): MayRead<PartOfBucket>,
    request: HttpRequest,
    query: Query<NamesQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let NamesQuery {
        prefix,
        delimiter,
        after,
        limit,
    } = &*query;
    auth::check(
        &request,
        Right::List,
        Resource::Listing(service.buckets.owner, &name, prefix),
    )?;
    let bucket = find(&request, &service, &name)?;
    let query = KeyQuery {
        prefix,
        delimiter,
        after,
        limit: page_limit(*limit)?,
    };
    let page = service
        .buckets
        .keys(&auth::freshness(&request), &name, query)
        .await?;
    let object = |ListedObject {
                      key,
                      date,
                      hash,
                      has_blake3,
                      size,
                      tag,
                      ..
                  }| {
        let id = service.buckets.id(&name, &key).to_string();
        let created = written(date.time, service.now());
        let etag = tag.map_or_else(|| entity_tag(&hash), |tag| format!("\"{tag}\""));
        ObjectResponse {
            id,
            key,
            size,
            blake3: has_blake3.then(|| hash.to_string()),
            etag,
            created,
        }
    };
    let objects = page.objects.into_iter().map(object).collect();
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(KeysResponse {
            bucket,
            folders: page.folders,
            objects,
            next: page.next,
        }))
}

/// Creates a private bucket.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), NewBucket),
    responses(
        (status = 201, description = "The bucket was created", body = BucketResponse),
        (
            status = 200,
            description = "The bucket already exists and is unchanged",
            body = BucketResponse,
        ),
    ),
)]
#[put("/-/buckets/{bucket}")]
pub(crate) async fn make_bucket(
    May(PartOfBucket(name)): MayCreate<PartOfBucket>,
    request: HttpRequest,
    query: Query<NewBucket>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    check_mode(&service, query.consistency)?;
    let is_eventual = query.consistency == Some(Consistency::Eventual);
    if is_eventual {
        auth::check(&request, Right::Admin, Resource::Bucket(&name))?;
    }
    let is_new = service
        .buckets
        .make(&auth::principal(&request), &name, |config| {
            config.is_eventual = is_eventual
        })
        .await?;
    Ok(if is_new {
        HttpResponse::Created()
    } else {
        HttpResponse::Ok()
    }
    .json(find(&request, &service, &name)?))
}

/// Changes the settings of a bucket, such as its quota and which objects are public.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), BucketChange),
    responses(
        (status = 200, description = "The settings were saved", body = BucketResponse),
        (
            status = 404,
            description = "The bucket does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The bucket cannot become strong, because it is not empty",
            content_type = "application/problem+json",
        ),
    ),
)]
#[patch("/-/buckets/{bucket}")]
pub(crate) async fn change_bucket(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    change: Query<BucketChange>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    check_mode(&service, change.consistency)?;
    let apply = |config: &mut BucketConfig| change.apply(config);
    if change.dry_run == Some(true) {
        service.buckets.check_configure(&name, apply).await?;
    } else {
        service.buckets.configure(&name, apply).await?;
    }
    Ok(HttpResponse::Ok().json(find(&request, &service, &name)?))
}

/// Removes an empty bucket. If the bucket has a quota, or is public or eventual, this also needs
/// the admin right.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), RemovalQuery),
    responses(
        (status = 204, description = "The bucket was removed"),
        (
            status = 404,
            description = "The bucket does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The bucket is not empty, or a site or an access log needs it",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/buckets/{bucket}")]
pub(crate) async fn remove_bucket(
    May(WholeBucket(name)): MayDelete<WholeBucket>,
    request: HttpRequest,
    query: Query<RemovalQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    if query.dry_run {
        service
            .buckets
            .check_remove(&auth::principal(&request), &name)
            .await?;
    } else {
        service
            .buckets
            .remove(&auth::principal(&request), &name)
            .await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

impl BucketChange {
    fn apply(&self, config: &mut BucketConfig) -> Result<(), Error> {
        let invalid = |why: &str| Err(Error::Invalid("bad-settings", why.to_owned()));
        if !is_folder(&self.prefix) {
            return invalid(
                "The prefix must end in a slash. Otherwise images would also cover \
                 images-private/.",
            );
        }
        match self.public {
            Some(is_public) => config.set_public(&self.prefix, is_public),
            None if !self.prefix.is_empty() => {
                return invalid("The prefix parameter needs the public parameter.");
            }
            None => {}
        }
        if self.public == Some(false) && self.prefix.is_empty() {
            config.policy = None;
            if config.has_releases() {
                let why = "This bucket is private, but its site is not. `gossip-cdn site rm` ends \
                           the site, with its host names and rules.";
                return Err(Error::BucketState(why.to_owned()));
            }
        }
        if self.public == Some(false) && config.policy_in_force().touches(&self.prefix) {
            return invalid(
                "The bucket's policy makes this prefix public. Change the policy, or make the \
                 whole bucket private.",
            );
        }
        config.allows_public_uploads = self.public_uploads.unwrap_or(config.allows_public_uploads);
        config.ignores_acls = self.ignore_acls.unwrap_or(config.ignores_acls);
        config.is_uncompressed = self
            .compression
            .map_or(config.is_uncompressed, |is_on| !is_on);
        self.keep_versions
            .as_deref()
            .map_or(Ok(()), |text| versions::keep(config, text))?;
        if let Some(text) = &self.max_retention {
            config.max_retention_days = versions::max_retention(text)?;
        }
        if self.public == Some(false) && config.is_public(&self.prefix) {
            return invalid(
                "This prefix is inside a public bucket or prefix. Make the wider one private \
                 instead.",
            );
        }
        config.is_listable = self.listable.unwrap_or(config.is_listable);
        if config.is_listable && config.public.is_empty() {
            return invalid(
                "Only public objects can be listable. Make the bucket or a prefix public first.",
            );
        }
        if let Some(text) = &self.max_bytes {
            config.max_bytes = limit(
                text,
                text.parse().ok().map(|Size(bytes)| bytes),
                "max_bytes must be a size such as 10GiB, or none.",
            )?;
        }
        if let Some(text) = &self.max_objects {
            config.max_objects = limit(
                text,
                text.parse().ok(),
                "max_objects must be a whole number, or none.",
            )?;
        }
        config.is_eventual = self
            .consistency
            .map_or(config.is_eventual, |mode| mode == Consistency::Eventual);
        Ok(())
    }
}

/// Refuses a mode that this node's buckets cannot have.
fn check_mode(service: &Service, wanted: Option<Consistency>) -> Result<(), Error> {
    if wanted == Some(Consistency::Strong) && !service.barriers.orders_buckets() {
        let why = "This node belongs to a guest, whose buckets are always eventual.";
        return Err(Error::Conflict("guest-bucket", why.to_owned()));
    }
    Ok(())
}

/// The quota that a parameter sets. `number` is the parameter's `text`, if it could be parsed.
fn limit(text: &str, number: Option<u64>, rule: &str) -> Result<Option<u64>, Error> {
    if number.is_some() || text == "none" {
        Ok(number)
    } else {
        Err(Error::Invalid("bad-settings", rule.to_owned()))
    }
}

fn find(request: &HttpRequest, service: &Service, name: &str) -> Result<BucketResponse, Error> {
    shown(
        request,
        service,
        service.buckets.bucket(name)?.ok_or(Error::UnknownBucket)?,
    )
}

/// The URL prefixes to which the proxy rules of a series may lead.
fn proxy_targets(site: Option<&SiteSettings>, series: Series) -> Vec<String> {
    let mut targets = Vec::new();
    for origin in site.iter().flat_map(|site| site.origins.values()) {
        let server = origin
            .urls
            .first()
            .map_or("", |url| url.trim_end_matches('/'))
            .to_ascii_lowercase();
        targets.extend(
            series
                .proxy_paths(origin)
                .iter()
                .map(|path| format!("{server}{path}")),
        );
    }
    targets
}

fn shown(
    request: &HttpRequest,
    service: &Service,
    bucket: Bucket,
) -> Result<BucketResponse, Error> {
    // The usage reveals something about all objects, so a key that covers only a prefix does not
    // get it.
    let principal = auth::principal(request);
    let rights = [Right::Read, Right::Create, Right::Admin];
    let may_see_usage = rights
        .into_iter()
        .any(|right| service.allows(&principal, right, Resource::Bucket(&bucket.name)));
    let may_publish = service.allows(&principal, Right::Create, Resource::PartOf(&bucket.name));
    let site = bucket.config.site.as_ref().filter(|_| may_publish);
    Ok(BucketResponse {
        usage: may_see_usage
            .then(|| service.buckets.usage(&bucket))
            .transpose()?,
        url: base_url_of(request, &service.settings) + &path_of(&bucket.name, ""),
        created: rfc3339(bucket.created),
        consistency: if service.barriers.is_strong(Resource::Bucket(&bucket.name))? {
            Consistency::Strong
        } else {
            Consistency::Eventual
        },
        public: bucket.config.is_public(""),
        listable: bucket.config.is_listable || bucket.config.may_all_list(""),
        public_uploads: bucket.config.allows_public_uploads,
        ignore_acls: bucket.config.ignores_acls,
        compression: !bucket.config.is_uncompressed,
        site: bucket.config.has_releases(),
        site_names: service.sites.domains_of(&bucket.name),
        proxy_targets: proxy_targets(site, Series::Releases),
        preview_proxy_targets: proxy_targets(site, Series::Previews),
        keep_versions: versions::kept(&bucket.config),
        max_retention: bucket
            .config
            .max_retention_days
            .map_or_else(|| "none".to_owned(), |days| format!("{days}d")),
        public_prefixes: bucket
            .config
            .public_prefixes()
            .into_iter()
            .filter(|prefix| !prefix.is_empty())
            .collect(),
        name: bucket.name,
    })
}
