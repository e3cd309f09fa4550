//! The routes that list, change and explain sites.
//!
//! Only an admin of the whole network changes a site, because its origins are servers that the
//! nodes will call.

use actix_web::web::{Data, Payload, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, patch, post, put};
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::model::bucket::site::{OriginSettings, SiteSettings};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::headers::essence;
use gossip_cdn_schema::site::admin::{
    ExplainRequest, ExplainResponse, RolloutResponse, SiteResponse, SitesResponse,
};
use gossip_cdn_schema::site::{Series, split_url};
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::admission::{
    admit, check_keeps_passwords, check_logins, needs_lock, wrong_site,
};
use gossip_cdn_sites::{Rollout, Sites};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::auth::may::{May, MayAdmin, MayCreate, MayRead, PartOfBucket, WholeBucket};
use crate::blobs::upload::content_type;
use crate::body::{self, JsonBody};
use crate::errors::HttpError;
use crate::syntax::accept;
use crate::{NO_STORE, auth};

/// The largest site file, in bytes. It may have many comments.
const MAX_FILE: usize = 256 << 10;

/// How to store a site.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PutQuery {
    /// Refuse to replace an existing site.
    #[serde(default)]
    new: bool,
}

/// What to add to a site, or to remove from it.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct SiteChange {
    /// Host names to add, separated by commas.
    domain: Option<String>,
    /// Host names to remove.
    remove_domain: Option<String>,
    /// The URL prefixes to which the proxy rules of releases may lead from now on, separated by
    /// commas.
    proxy: Option<String>,
    /// The URL prefixes to which the proxy rules of previews may lead from now on, separated by
    /// commas.
    preview_proxy: Option<String>,
    /// Only check the values, and change nothing.
    #[serde(default)]
    dry_run: bool,
}

/// What the nodes are to serve.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RolloutQuery {
    /// The number of a release whose pages they are to show.
    release: Option<u64>,
    /// The name of a preview for which they are to have certificates.
    preview: Option<String>,
}

/// Where to go back to.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RollbackQuery {
    /// The number of an earlier release.
    to: u64,
}

/// Lists the host names of all sites.
#[utoipa::path(
    tag = "sites",
    responses((status = 200, description = "The host names", body = SitesResponse)),
)]
#[get("/-/sites")]
pub(crate) async fn sites(_may: MayRead, service: Data<Service>) -> HttpResponse {
    let mut listed = Vec::new();
    for (name, record) in service.sites.by_domain() {
        let settings = &record.settings;
        let redirects_to = settings
            .main_domain()
            .filter(|_| settings.redirect_from.contains(&name))
            .map(str::to_owned);
        let is_served = redirects_to.is_none();
        listed.push(SiteResponse {
            name,
            site: record.name.clone(),
            redirects_to,
            bucket: (is_served && !settings.has_only_origins()).then(|| record.name.clone()),
            origin: settings
                .origins
                .values()
                .find_map(|origin| origin.urls.first().cloned())
                .filter(|_| is_served),
        });
    }
    HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(SitesResponse { sites: listed })
}

/// Returns a site as a TOML file, or as JSON if the Accept header asks for that. Passwords appear
/// as hashes.
#[utoipa::path(
    tag = "sites",
    params(("bucket" = String, Path, description = "The name of the site and its bucket")),
    responses(
        (status = 200, description = "The site", content_type = "application/toml"),
        (
            status = 404,
            description = "There is no such site",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/sites/{bucket}")]
pub(crate) async fn show_site(
    site: MayAdmin<WholeBucket>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let name = name_for_admin(site, &request)?;
    service
        .barriers
        .before_read(&auth::freshness(&request), Resource::Bucket(&name))
        .await?;
    let settings = service
        .buckets
        .bucket(&name)?
        .and_then(|bucket| bucket.config.site)
        .ok_or_else(|| no_site(&name))?;
    let mut answer = HttpResponse::Ok();
    answer.insert_header(NO_STORE);
    Ok(match accept::form(request.headers()) {
        accept::Form::Json => answer.json(settings),
        accept::Form::Html | accept::Form::Link => answer
            .content_type("application/toml")
            .body(gossip_cdn_sites::to_toml(&settings)),
    })
}

/// Creates or replaces a site. The body is a TOML file, or JSON with that media type. A bucket of
/// its name is created if it is missing.
#[utoipa::path(
    tag = "sites",
    params(
        ("bucket" = String, Path, description = "The name of the site and its bucket"),
        PutQuery,
    ),
    request_body(content((String = "application/toml"), (String = "application/json"))),
    responses(
        (
            status = 200,
            description = "The site is stored, and the listed number of nodes serve it",
            body = RolloutResponse,
        ),
        (
            status = 400,
            description = "A setting is wrong; the body names its line. Nothing was changed",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "A host name is taken, or the site exists",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/sites/{bucket}")]
pub(crate) async fn put_site(
    site: MayAdmin<WholeBucket>,
    request: HttpRequest,
    query: Query<PutQuery>,
    body: Payload,
) -> Result<HttpResponse, HttpError> {
    let name = name_for_admin(site, &request)?;
    let settings = read_site(&request, body).await?;
    let service = auth::service_of(&request)?;
    service.catch_up_on_sites().await?;
    check_keeps_passwords(service, &name, &settings).await?;
    let exists = || {
        Error::Conflict(
            "site-exists",
            format!("The site {name} exists. Change it with `gossip-cdn site apply`."),
        )
    };
    store(&request, &name, false, |old| {
        if query.new && old.is_some() {
            Err(exists())
        } else {
            Ok(Some(settings.clone()))
        }
    })
    .await
}

/// Adds or removes host names, and allows targets of proxy rules. A missing site is created, to
/// serve releases.
#[utoipa::path(
    tag = "sites",
    params(
        ("bucket" = String, Path, description = "The name of the site and its bucket"),
        SiteChange,
    ),
    responses(
        (
            status = 200,
            description = "The site is stored, and the listed number of nodes serve it",
            body = RolloutResponse,
        ),
        (
            status = 409,
            description = "A host name is taken",
            content_type = "application/problem+json",
        ),
    ),
)]
#[patch("/-/sites/{bucket}")]
pub(crate) async fn change_site(
    site: MayAdmin<WholeBucket>,
    request: HttpRequest,
    change: Query<SiteChange>,
) -> Result<HttpResponse, HttpError> {
    let name = name_for_admin(site, &request)?;
    store(&request, &name, change.dry_run, |old| {
        change.apply(old.cloned().unwrap_or_default()).map(Some)
    })
    .await
}

/// Removes a site. Its bucket stays.
#[utoipa::path(
    tag = "sites",
    params(("bucket" = String, Path, description = "The name of the site and its bucket")),
    responses(
        (
            status = 200,
            description = "The site is removed, and the listed number of nodes know that",
            body = RolloutResponse,
        ),
        (
            status = 404,
            description = "There is no such site",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/sites/{bucket}")]
pub(crate) async fn remove_site(
    site: MayAdmin<WholeBucket>,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let name = name_for_admin(site, &request)?;
    store(&request, &name, false, |old| {
        old.map(|_| None).ok_or_else(|| no_site(&name))
    })
    .await
}

/// Waits a few seconds until all live nodes serve a release or a preview, and lists those that do
/// not.
#[utoipa::path(
    tag = "sites",
    params(
        ("bucket" = String, Path, description = "The name of the site and its bucket"),
        RolloutQuery,
    ),
    responses((status = 200, description = "Which nodes serve it", body = RolloutResponse)),
)]
#[post("/-/sites/{bucket}/rollout")]
pub(crate) async fn roll_out(
    May(PartOfBucket(site)): MayCreate<PartOfBucket>,
    query: Query<RolloutQuery>,
    service: Data<Service>,
    all: Data<Sites>,
) -> HttpResponse {
    let RolloutQuery { release, preview } = query.into_inner();
    HttpResponse::Ok().insert_header(NO_STORE).json(
        all.roll_out(
            &service,
            &Rollout {
                site,
                release,
                preview,
            },
        )
        .await,
    )
}

/// Makes a new release with the files of an earlier one. It needs the read and write rights on the
/// site's releases.
#[utoipa::path(
    tag = "sites",
    params(
        ("bucket" = String, Path, description = "The name of the site and its bucket"),
        RollbackQuery,
    ),
    responses(
        (
            status = 200,
            description = "The new release, as in the site's head",
            content_type = "application/json",
        ),
        (
            status = 404,
            description = "There is no such release",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/sites/{bucket}/rollback")]
pub(crate) async fn roll_back(
    May(PartOfBucket(site)): MayCreate<PartOfBucket>,
    request: HttpRequest,
    query: Query<RollbackQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(Box::pin(service.roll_back(&auth::principal(&request), &site, query.to)).await?))
}

/// Explains what a visitor's `GET` would get. If it would go to an origin, the node sends it there,
/// and stores nothing.
#[utoipa::path(
    tag = "sites",
    request_body = ExplainRequest,
    responses(
        (status = 200, description = "The explanation", body = ExplainResponse),
        (
            status = 404,
            description = "No site has that host name",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/explain")]
pub(crate) async fn explain(
    _may: MayAdmin,
    JsonBody(asked): JsonBody<ExplainRequest>,
    service: Data<Service>,
    all: Data<Sites>,
    worker: Data<Worker>,
) -> Result<HttpResponse, HttpError> {
    if service.settings.is_exposed {
        return Err(needs_lock().into());
    }
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(Box::pin(all.explain(&service, &worker, &asked)).await?))
}

impl SiteChange {
    fn apply(&self, mut site: SiteSettings) -> Result<SiteSettings, Error> {
        let list = |text: &Option<String>| {
            Vec::from_iter(
                text.iter()
                    .flat_map(|text| text.split(','))
                    .map(str::to_ascii_lowercase),
            )
        };
        for name in list(&self.remove_domain) {
            let at = site.domains.iter().position(|domain| *domain == name);
            site.domains.remove(at.ok_or_else(|| {
                Error::NotFound("no-domain", format!("This site has no domain {name}."))
            })?);
        }
        for name in list(&self.domain) {
            if !site.domains.contains(&name) {
                site.domains.push(name);
            }
        }
        for (series, urls) in [
            (Series::Releases, &self.proxy),
            (Series::Previews, &self.preview_proxy),
        ] {
            for url in urls.iter().flat_map(|urls| urls.split(',')) {
                allow_proxy(&mut site, series, url)?;
            }
        }
        Ok(site)
    }
}

/// Lets the proxy rules of a series lead to a URL prefix. Adds an origin for its server if the site
/// has none.
fn allow_proxy(site: &mut SiteSettings, series: Series, url: &str) -> Result<(), Error> {
    let (server, path) = split_url(url)
        .ok_or_else(|| wrong_site("a target of proxy rules begins with https:// or http://"))?;
    let server = server.to_ascii_lowercase();
    let is_its = |origin: &OriginSettings| {
        origin
            .urls
            .first()
            .is_some_and(|first| first.trim_end_matches('/').eq_ignore_ascii_case(&server))
    };
    let mut name = server
        .rsplit("//")
        .next()
        .unwrap_or_default()
        .replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    while site.origins.contains_key(&name) {
        name.push('2');
    }
    let existing = site
        .origins
        .iter()
        .find(|(_, origin)| is_its(origin))
        .map(|(name, _)| name.clone());
    let origin = site
        .origins
        .entry(existing.unwrap_or(name))
        .or_insert(OriginSettings {
            urls: vec![server],
            ..OriginSettings::default()
        });
    let paths = match series {
        Series::Releases => &mut origin.proxy_paths,
        Series::Previews => &mut origin.preview_proxy_paths,
    };
    let path = if path.is_empty() { "/" } else { path }.to_owned();
    if !paths.contains(&path) {
        paths.push(path);
    }
    Ok(())
}

fn name_for_admin(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: &HttpRequest,
) -> Result<String, Error> {
    auth::check(request, Right::Admin, Resource::Node).map(|()| name)
}

/// The site in the body of a request, with its passwords hashed.
async fn read_site(request: &HttpRequest, body: Payload) -> Result<SiteSettings, Error> {
    let _memory = body::reserve(request, MAX_FILE)?;
    let limits = auth::service_of(request)?.settings.client_timeout;
    let bytes = timeout(limits.idle, body.to_bytes_limited(MAX_FILE))
        .await
        .map_err(|_| Error::BodyStalled(limits))?;
    let bytes = bytes
        .map_err(|_| Error::TooLarge(MAX_FILE as u64))?
        .map_err(|_| wrong_site("the body is incomplete"))?;
    let text = str::from_utf8(&bytes).map_err(|_| wrong_site("a site file must be UTF-8"))?;
    let mut settings: SiteSettings = if content_type(request.headers())?
        .is_some_and(|text| essence(text) == "application/json")
    {
        serde_json::from_slice(&bytes).map_err(wrong_site)?
    } else {
        gossip_cdn_sites::from_toml(text).map_err(wrong_site)?
    };
    check_logins(&settings)?;
    let hashing =
        spawn_blocking(move || gossip_cdn_sites::hash_passwords(&mut settings).map(|()| settings));
    hashing
        .await
        .map_err(|_| Error::Stopped)?
        .map_err(wrong_site)
}

/// Replaces a site by what `change` makes of it, and waits for the other nodes. A change that fails
/// leaves no bucket.
async fn store(
    request: &HttpRequest,
    name: &str,
    is_dry_run: bool,
    change: impl Fn(Option<&SiteSettings>) -> Result<Option<SiteSettings>, Error>,
) -> Result<HttpResponse, HttpError> {
    let service = auth::service_of(request)?;
    let configure = |config: &mut BucketConfig| {
        let site = change(config.site.as_ref())?;
        if let Some(site) = &site {
            admit(
                service,
                &auth::principal(request),
                &service.api_hosts()?,
                name,
                site,
            )?;
        }
        config.site = site;
        Ok(())
    };
    super::hosts::note_own_host(request, service).await;
    service.catch_up_on_sites().await?;
    service
        .buckets
        .check_configure_even_if_new(name, configure)
        .await?;
    service.check_no_upload_link(name).await?;
    if is_dry_run {
        return Ok(HttpResponse::Ok().json(RolloutResponse::default()));
    }
    service
        .buckets
        .make_if_unknown(&auth::principal(request), name)
        .await?;
    service.buckets.configure(name, configure).await?;
    let all = request
        .app_data::<Data<Sites>>()
        .ok_or_else(|| Error::internal("the request has no sites in its application data"))?;
    let rollout = Rollout {
        site: name.to_owned(),
        ..Rollout::default()
    };
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(all.roll_out(service, &rollout).await))
}

fn no_site(name: &str) -> Error {
    Error::NotFound(
        "no-site",
        format!("There is no site {name}. `gossip-cdn site ls` lists the sites."),
    )
}
