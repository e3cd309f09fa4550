//! The JSON API for buckets: it lists, creates and removes buckets, lists their keys, and changes
//! their settings.

pub(crate) mod imports;
pub(crate) mod objects;
pub(crate) mod settings;
pub(crate) mod versions;

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, patch, put};
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::grant::policy::{Policy, Target, Truth};
use gossip_cdn_protocol::model::trash::TrashPeriod;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::buckets::{
    BucketResponse, BucketsResponse, Consistency, KeysResponse, ObjectResponse,
};
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::keys::{is_folder, path_of};
use gossip_cdn_schema::site::Series;
use gossip_cdn_schema::size::Size;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::request;
use gossip_cdn_service::admin::consequences::Naming;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};
use serde::Deserialize;

use crate::auth;
use crate::auth::may::{
    AnyKey, May, MayAdmin, MayCreateBucket, MayDeleteBucket, MaySeeBucket, PartOfBucket,
    WholeBucket,
};
use crate::blobs::download::StaleQuery;
use crate::blobs::list::page_limit;
use crate::errors::HttpError;
use crate::links::base_url_of;
use crate::uncached_json;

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
    /// How long the objects that are deleted or overwritten from now on stay in the trash: a period
    /// such as `7d`, `off`, or `default` for the network's setting.
    trash: Option<String>,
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
    /// Whether all new objects are encrypted. Existing objects do not change.
    encryption: Option<bool>,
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
    // One more than the limit shows whether another page follows.
    let found = service
        .buckets_of(
            &principal,
            &auth::freshness(&request),
            &query.prefix,
            &query.after,
            limit + 1,
        )
        .await?;
    let next = (found.len() > limit).then(|| found[limit - 1].name.clone());
    let buckets = found
        .into_iter()
        .take(limit)
        .map(|bucket| describe(&request, &service, bucket))
        .collect::<Result<_, _>>()?;
    Ok(uncached_json(BucketsResponse { buckets, next }))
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
    May(PartOfBucket(name)): MaySeeBucket,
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
    let listing = Resource::Listing(service.buckets.owner, &name, prefix);
    auth::check_list(&request, Action::ListBucket, listing, delimiter, *limit)?;
    let bucket = describe_by_name(&request, &service, &name)?;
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

    let objects = page
        .objects
        .into_iter()
        .map(|object| describe_object(&service, &name, object))
        .collect();
    Ok(uncached_json(KeysResponse {
        bucket,
        folders: page.folders,
        objects,
        next: page.next,
    }))
}

/// Converts an entry in the list of `bucket` to its JSON form.
fn describe_object(service: &Service, bucket: &str, object: ListedObject) -> ObjectResponse {
    let etag = match &object.tag {
        Some(tag) => format!("\"{tag}\""),
        None => entity_tag(&object.hash),
    };
    ObjectResponse {
        id: service.buckets.id(bucket, &object.key).to_string(),
        key: object.key,
        size: object.size,
        blake3: object.has_blake3.then(|| object.hash.to_string()),
        etag,
        encrypted: object.encrypted.is_some(),
        created: written(object.date.time, service.now()),
    }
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
    May(PartOfBucket(name)): MayCreateBucket,
    request: HttpRequest,
    query: Query<NewBucket>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    refuse_strong_at_guest(&service, query.consistency)?;
    let is_eventual = query.consistency == Some(Consistency::Eventual);
    if is_eventual {
        auth::check(&request, Action::Admin, Resource::Bucket(&name))?;
    }
    if service.buckets.bucket(&name)?.is_none() {
        audit_bucket(&request, &name);
    }
    let is_new = service
        .buckets
        .make(&auth::consent(&request), &name, |config| {
            config.is_eventual = is_eventual
        })
        .await?;

    let mut response = if is_new {
        HttpResponse::Created()
    } else {
        HttpResponse::Ok()
    };
    Ok(response.json(describe_by_name(&request, &service, &name)?))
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
    let principal = auth::principal(&request);
    // The admin right is enough for any change, unless a policy denies this client the S3 action
    // that makes the same change.
    for action in change.s3_actions() {
        service.authorize_unless_denied(&principal, action, Resource::Bucket(&name))?;
    }
    refuse_strong_at_guest(&service, change.consistency)?;
    let apply = |config: &mut BucketConfig| change.apply(&name, config);
    let consent = auth::consent(&request);
    if change.dry_run == Some(true) {
        auth::note_routine(&request);
        service
            .buckets
            .check_configure(&consent, &name, apply)
            .await?;
    } else {
        service.buckets.configure(&consent, &name, apply).await?;
    }
    Ok(HttpResponse::Ok().json(describe_by_name(&request, &service, &name)?))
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
    May(WholeBucket(name)): MayDeleteBucket,
    request: HttpRequest,
    query: Query<RemovalQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    if !query.dry_run {
        audit_bucket(&request, &name);
    }
    let consent = auth::consent_with_naming(&request, Naming::Settings);
    Box::pin(service.remove_bucket(&consent, &name, query.dry_run)).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Marks the creation or the removal of a bucket for the audit log. Neither needs the admin right.
fn audit_bucket(request: &HttpRequest, name: &str) {
    auth::audit(request, request::Action::Admin);
    request::note(request, |details| details.object = Some(name.to_owned()));
}

impl BucketChange {
    /// Returns the actions with which S3 makes this change. A `Deny` of one of them holds here too.
    fn s3_actions(&self) -> Vec<Action> {
        // The pattern names every field, so that a new setting cannot be forgotten. Those with `_`
        // need no action.
        let Self {
            public,
            listable,
            public_uploads,
            ignore_acls,
            keep_versions,
            max_retention,
            encryption,
            prefix: _,
            max_bytes: _,
            max_objects: _,
            trash: _,
            compression: _,
            dry_run: _,
            consistency: _,
        } = self;
        let mut actions = Vec::new();
        let access_settings = [public, listable, public_uploads, ignore_acls];
        if access_settings.iter().any(|setting| setting.is_some()) {
            actions.push(Action::PutBucketAcl);
        }
        if keep_versions.is_some() {
            actions.push(Action::PutBucketVersioning);
            actions.push(Action::PutLifecycleConfiguration);
        }
        if max_retention.is_some() {
            actions.push(Action::PutBucketObjectLockConfiguration);
        }
        if encryption.is_some() {
            actions.push(Action::PutEncryptionConfiguration);
        }
        actions
    }

    /// Applies the change to `config`. Fails if a value is malformed, or if the result would be
    /// inconsistent.
    fn apply(&self, name: &str, config: &mut BucketConfig) -> Result<(), Error> {
        self.apply_public(name, config)?;
        if let Some(allows_public_uploads) = self.public_uploads {
            config.allows_public_uploads = allows_public_uploads;
        }
        if let Some(ignores_acls) = self.ignore_acls {
            config.ignores_acls = ignores_acls;
        }
        if let Some(is_compressed) = self.compression {
            config.is_uncompressed = !is_compressed;
        }
        config.encryption = self.encryption.or(config.encryption);
        if let Some(text) = &self.keep_versions {
            versions::set_keep_versions(config, text)?;
        }
        if let Some(text) = &self.trash {
            config.trash = parse_trash(text)?;
        }
        if let Some(text) = &self.max_retention {
            config.max_retention_days = versions::parse_max_retention(text)?;
        }

        if self.public == Some(false) && config.has_public_prefix(&self.prefix) {
            return Err(bad_settings(
                "This prefix is inside a public bucket or prefix. Make the wider one private \
                 instead.",
            ));
        }
        if let Some(is_listable) = self.listable {
            config.is_listable = is_listable;
        }
        if config.is_listable && config.public.is_empty() {
            return Err(bad_settings(
                "Only public objects can be listable. Make the bucket or a prefix public first.",
            ));
        }

        if let Some(text) = &self.max_bytes {
            config.max_bytes = parse_max_bytes(text)?;
        }
        if let Some(text) = &self.max_objects {
            config.max_objects = parse_max_objects(text)?;
        }
        if let Some(consistency) = self.consistency {
            config.is_eventual = consistency == Consistency::Eventual;
        }
        Ok(())
    }

    /// Applies the parameters `public` and `prefix`. Making the whole bucket private also removes
    /// its policy.
    fn apply_public(&self, name: &str, config: &mut BucketConfig) -> Result<(), Error> {
        if !is_folder(&self.prefix) {
            return Err(bad_settings(
                "The prefix must end in a slash. Otherwise images would also cover \
                 images-private/.",
            ));
        }
        let is_whole_bucket = self.prefix.is_empty();
        let Some(is_public) = self.public else {
            if is_whole_bucket {
                return Ok(());
            }
            return Err(bad_settings(
                "The prefix parameter needs the public parameter.",
            ));
        };
        config.set_public(&self.prefix, is_public);
        if is_public {
            return Ok(());
        }

        // Neither a site nor a policy may keep exposing what the client wants to make private.
        if is_whole_bucket {
            config.policy = config
                .policy
                .as_ref()
                .and_then(Policy::without_public_statements);
            if config.has_releases() {
                let why = "This bucket is private, but its site is not. `gossip-cdn site rm` ends \
                           the site, with its host names and rules.";
                return Err(Error::BucketState(why.to_owned()));
            }
        }
        // If a wider public prefix is the cause, `apply` reports that instead.
        let is_inside_public = config.has_public_prefix(&self.prefix);
        if !is_inside_public && config.publishes_folder(name, &self.prefix) != Truth::No {
            return Err(bad_settings(
                "The bucket's policy makes this prefix public. Change the policy, or make the \
                 whole bucket private.",
            ));
        }
        Ok(())
    }
}

/// Parses the setting `trash`. Returns `None` for the network's setting.
fn parse_trash(text: &str) -> Result<Option<TrashPeriod>, Error> {
    match text.parse() {
        Ok(period) => Ok(Some(period)),
        Err(_) if text == "default" => Ok(None),
        Err(_) => Err(bad_settings(
            "trash must be a period of up to a year such as 12h or 7d, off, or default.",
        )),
    }
}

/// Parses the setting `max_bytes`. Returns `None` for no quota.
fn parse_max_bytes(text: &str) -> Result<Option<u64>, Error> {
    match text.parse() {
        Ok(Size(bytes)) => Ok(Some(bytes)),
        Err(_) if text == "none" => Ok(None),
        Err(_) => Err(bad_settings(
            "max_bytes must be a size such as 10GiB, or none.",
        )),
    }
}

/// Parses the setting `max_objects`. Returns `None` for no quota.
fn parse_max_objects(text: &str) -> Result<Option<u64>, Error> {
    match text.parse() {
        Ok(objects) => Ok(Some(objects)),
        Err(_) if text == "none" => Ok(None),
        Err(_) => Err(bad_settings("max_objects must be a whole number, or none.")),
    }
}

fn bad_settings(detail: &str) -> Error {
    Error::Invalid("bad-settings", detail.to_owned())
}

/// Rejects a request for strong consistency on the node of a guest (an invited owner), whose
/// buckets are always eventually consistent.
fn refuse_strong_at_guest(service: &Service, requested: Option<Consistency>) -> Result<(), Error> {
    if requested == Some(Consistency::Strong) && !service.barriers.orders_buckets() {
        let why = "This node belongs to a guest, whose buckets are always eventual.";
        return Err(Error::Conflict("guest-bucket", why.to_owned()));
    }
    Ok(())
}

/// Looks up the bucket `name`, and describes it for the client.
fn describe_by_name(
    request: &HttpRequest,
    service: &Service,
    name: &str,
) -> Result<BucketResponse, Error> {
    let bucket = service.buckets.bucket(name)?.ok_or(Error::UnknownBucket)?;
    describe(request, service, bucket)
}

/// Describes `bucket`, leaving out what the client may not see.
fn describe(
    request: &HttpRequest,
    service: &Service,
    bucket: Bucket,
) -> Result<BucketResponse, Error> {
    let principal = auth::principal(request);
    let config = &bucket.config;
    let whole_bucket = Resource::Bucket(&bucket.name);

    // The usage reveals something about all objects, so a key that covers only a prefix does not
    // get it.
    let may_see_usage = [Action::ListBucket, Action::CreateObject, Action::Admin]
        .into_iter()
        .any(|action| {
            service
                .authorize_private(&principal, action, whole_bucket)
                .is_ok()
        });
    let may_publish = service.allows(
        &principal,
        Action::CreateObject,
        Resource::PartOf(&bucket.name),
    );
    let usage = if may_see_usage {
        Some(service.buckets.usage(&bucket)?)
    } else {
        None
    };
    let site = if may_publish {
        // Without the site's key, the node can still describe the bucket.
        service.site_settings(&bucket.name).unwrap_or_default()
    } else {
        None
    };

    let consistency = if service.barriers.is_strong(whole_bucket)? {
        Consistency::Strong
    } else {
        Consistency::Eventual
    };
    let max_retention = match config.max_retention_days {
        Some(days) => format!("{days}d"),
        None => "none".to_owned(),
    };
    let trash = match config.trash {
        Some(period) => period.to_string(),
        None => "default".to_owned(),
    };
    // The empty prefix stands for the whole bucket, which the field `public` reports.
    let public_prefixes = config
        .public_prefixes(&bucket.name)
        .into_iter()
        .filter(|prefix| !prefix.is_empty())
        .collect();
    let whole_list = Target::Listing(&bucket.name, Some(""));
    let everybody_may_list =
        config.allows_everybody(Action::ListBucket, whole_list, None) != Truth::No;
    let policy = config.policy.as_ref();
    let has_public_writes =
        policy.is_some_and(Policy::has_public_writes) && !config.access_block().ignore_policy;
    Ok(BucketResponse {
        usage,
        url: base_url_of(request, &service.settings) + &path_of(&bucket.name, ""),
        created: rfc3339(bucket.created),
        consistency,
        public: config.public_prefixes(&bucket.name).contains(""),
        listable: config.is_listable || everybody_may_list,
        public_writes: has_public_writes,
        public_uploads: config.allows_public_uploads,
        ignore_acls: config.ignores_acls,
        compression: !config.is_uncompressed,
        encryption: service.encryption.is_on(config)?,
        site: config.has_releases(),
        site_names: service.sites.domains_of(&bucket.name),
        proxy_targets: proxy_targets(site.as_ref(), Series::Releases),
        preview_proxy_targets: proxy_targets(site.as_ref(), Series::Previews),
        keep_versions: versions::format_keep_versions(config),
        trash,
        max_retention,
        public_prefixes,
        name: bucket.name,
    })
}

/// Returns the URL prefixes to which the proxy rules of `series` may forward requests.
fn proxy_targets(site: Option<&SiteSettings>, series: Series) -> Vec<String> {
    let Some(site) = site else {
        return Vec::new();
    };
    let mut targets = Vec::new();
    for origin in site.origins.values() {
        let first_url = origin.urls.first().map_or("", String::as_str);
        let server = first_url.trim_end_matches('/').to_ascii_lowercase();
        for path in series.proxy_paths(origin) {
            targets.push(format!("{server}{path}"));
        }
    }
    targets
}
