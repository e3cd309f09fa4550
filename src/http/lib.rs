//! The native HTTP API of a node, for browsers, curl and the command line.
//!
//! 1. The logic shared with the S3 API is in [`gossip_cdn_service`]. This crate translates HTTP
//!    requests into calls of that service, and the results into responses.
//! 2. Only `errors` maps errors to statuses, and only `auth` reads credentials.
//! 3. `/openapi.json` is generated from the registered routes ([`configure`]), so the two always
//!    match.
//!
//! | module | contents |
//! |---|---|
//! | `blobs` | uploads, downloads, deletes and lists of blobs |
//! | `buckets` | objects in buckets, and bucket settings |
//! | `site` | buckets as static web sites, with folder listings and zip archives |
//! | `origins` | the purges and the metrics of the HTTP cache |
//! | `auth`, `shares` | the rights that routes declare; shared links |
//! | `messages` | the message history, and its event stream |
//! | `admin`, `page` | the routes for operators, and the console |
//! | `prepared` | popular responses that are made once, and sent many times |
//! | `operations` | the labels of a request in the metrics |
//! | `key_path`, `syntax` | the bucket and key in a path; header fields and query flags |

mod admin;
mod auth;
mod blobs;
mod body;
mod buckets;
mod doctor;
mod errors;
mod generated;
mod key_path;
mod links;
mod messages;
mod operations;
mod origins;
mod page;
mod prepared;
mod shares;
mod site;
mod syntax;

use std::sync::Arc;
use std::time::Duration;

use actix_web::body::BoxBody;
use actix_web::dev::{Extensions, HttpServiceFactory, ServiceRequest, ServiceResponse};
use actix_web::middleware::Next;
use actix_web::web::{Data, ServiceConfig};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_runtime::gossip::{self, Strangers};
use gossip_cdn_runtime::relays::Relay;
use gossip_cdn_schema::links::{blob_in, is_content_path};
use gossip_cdn_server::body::{Body, RefusedBody};
use gossip_cdn_server::events::Streams;
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_server::request::metrics::RequestMetrics;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_server::transport::UntrustedProxies;
use gossip_cdn_server::{assets, endpoints, problem, request};
use gossip_cdn_service::Error;
use gossip_cdn_service::jobs::JobStates;
use gossip_cdn_store::Scrub;
use prometheus_client::metrics::counter::Counter;
use serde::Serialize;
use utoipa::openapi::{Components, Info, OpenApi, OpenApiBuilder, Paths};
use utoipa_actix_web::OpenApiFactory;

pub use self::admin::dns::on_probe;
pub use self::admin::traffic::{on_tail, on_traffic};
use self::admin::{
    access_keys, admin_key, backup, disks, events, health, invitations, members, metrics, network,
    placement, readiness, recovery, scrub, sites, status, trash,
};
use self::blobs::{delete, download, holders, list, upload, versions};
use self::buckets::objects;
use self::key_path::KeyPath;
pub use self::operations::note_kind;
use self::prepared::PreparedResponses;
pub use self::prepared::serve_prepared;
pub use self::site::serve_visitor;

/// Returns when the node's certificate for clients expires, or `None` if the node is not meant to
/// have one.
pub type CertificateExpiry = Box<dyn Fn() -> Option<WallTime> + Send + Sync>;

/// The state that only this API needs. All workers share it.
pub struct State {
    /// Counts the senders of invalid peer messages.
    pub strangers: Arc<Strangers>,
    /// The open event streams.
    pub streams: Streams,
    /// The counts of the requests to all APIs.
    pub requests: RequestMetrics,
    /// The addresses that forward requests without `--trusted-proxy`.
    pub untrusted_proxies: UntrustedProxies,
    certificate_expiry: CertificateExpiry,
    /// Counts the uploads and messages that were aborted because they arrived too slowly.
    bodies_stalled: Counter,
    prepared: PreparedResponses,
    scrub: Scrub,
    jobs: JobStates,
    relay: Arc<Relay>,
}

impl State {
    /// Creates the state of a starting node, with all counters at zero.
    pub fn new(
        scrub: Scrub,
        jobs: JobStates,
        relay: Arc<Relay>,
        certificate_expiry: CertificateExpiry,
    ) -> Self {
        Self {
            strangers: Arc::default(),
            streams: Streams::default(),
            requests: RequestMetrics::default(),
            untrusted_proxies: UntrustedProxies::default(),
            certificate_expiry,
            bodies_stalled: Counter::default(),
            prepared: PreparedResponses::new(),
            scrub,
            jobs,
            relay,
        }
    }

    /// Returns the state from the application data of `request`.
    fn of(request: &HttpRequest) -> Result<&Data<Self>, Error> {
        request.app_data().ok_or_else(|| {
            Error::internal("the HTTP API state is not registered with the application")
        })
    }
}

/// The header of a response that no cache may store.
const NO_STORE: (&str, &str) = ("Cache-Control", "no-store");

/// The query of a change that has no other parameter.
#[derive(Debug, serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct DryRunQuery {
    /// Whether to check the change, and store nothing.
    #[serde(default)]
    dry_run: bool,
}

/// Returns a 200 response with a JSON body that no cache may store.
fn uncached_json(body: impl Serialize) -> HttpResponse {
    HttpResponse::Ok().insert_header(NO_STORE).json(body)
}

/// Shown to a client that asks for a path or a method that does not exist.
const HINT: &str =
    "To upload, use PUT /NAME, PUT /BUCKET/KEY or POST /blobs. See /openapi.json for all paths.";

/// Mounts the routes and their OpenAPI description. The application adds a
/// [`gossip_cdn_service::Service`], a [`gossip_cdn_cache::Worker`], [`gossip_cdn_sites::Sites`],
/// the [`State`] and [`endpoints::Ready`] to its data, and [`problem::not_found`] as its default
/// service.
pub fn configure(config: &mut ServiceConfig) {
    let mut routes = Routes {
        config,
        api: OpenApiBuilder::new()
            .info(info())
            .paths(Paths::new())
            .build(),
    };
    mount(&mut routes);
    let Routes { config, mut api } = routes;
    config.app_data(Data::new(endpoints::Document::new(&api)));

    // The default service answers 405 for the known paths. These two patterns match almost any
    // path, so leave them out. Otherwise a mistyped /healthz would get 405 instead of 404.
    api.paths.paths.remove(upload::NAMED);
    api.paths.paths.remove(objects::KEYED);
    let known_routes = problem::Routes::new(endpoints::routes(&api).chain(gossip::routes()), HINT);
    config
        .app_data(Data::new(known_routes))
        .app_data(Data::new(page::ASSETS));
}

/// Registers all routes.
fn mount(routes: &mut Routes<'_>) {
    // Routes are tried in this order, and a route with a parameter costs a pattern match. So
    // frequent routes come first.
    routes.add(messages::say);
    routes.add(page::page);
    mount_blobs(routes);
    routes.add(assets::asset);
    routes.add(status::status);
    routes.add(scrub::scrub);
    mount_sites(routes);
    mount_operations(routes);
    mount_access(routes);
    mount_messages(routes);
    routes.add(metrics::metrics);
    routes.add(endpoints::healthz);
    routes.add(readiness::readyz);
    routes.add(endpoints::openapi);
    mount_buckets(routes);
    // `/BUCKET/KEY` matches almost any path, so it comes last and hides no other route.
    mount_objects(routes);
}

/// Registers the routes for blobs that are addressed by their GUID.
fn mount_blobs(routes: &mut Routes<'_>) {
    routes.add(list::list);
    routes.add(upload::post);
    routes.add(download::download);
    routes.add(download::download_named);
    routes.add(upload::put_unnamed);
    routes.add(upload::put_named);
    routes.add(download::preflight);
    routes.add(upload::put);
    routes.add(delete::delete);
    routes.add(versions::versions);
    routes.add(holders::holders);
    routes.add(holders::qr);
    // The routes for `/blobs/{id}/{name}` must follow `/versions`, `/holders` and `/qr`, or they
    // would take those words for a file name.
    routes.add(download::preflight_named);
    routes.add(download::index);
    routes.add(upload::replace_named);
    routes.add(delete::delete_named);
}

/// Registers the routes that manage sites, their traffic, host names and name servers.
fn mount_sites(routes: &mut Routes<'_>) {
    routes.add(origins::purge);
    routes.add(sites::sites);
    routes.add(sites::check_names);
    routes.add(sites::show_site);
    routes.add(sites::put_site);
    routes.add(sites::change_site);
    routes.add(sites::remove_site);
    routes.add(sites::roll_out);
    routes.add(sites::roll_back);
    routes.add(sites::explain);
    routes.add(admin::traffic::all_traffic);
    routes.add(admin::traffic::traffic_of);
    routes.add(admin::traffic::tail);
    routes.add(admin::traffic::list_access_logs);
    routes.add(admin::traffic::put_access_log);
    routes.add(admin::traffic::remove_access_log);
    routes.add(admin::hosts::list_hosts);
    routes.add(admin::hosts::change_hosts);
    routes.add(admin::dns::show_dns);
    routes.add(admin::dns::check_delegation);
    routes.add(admin::dns::show_domain);
    routes.add(admin::dns::change_domain);
    routes.add(admin::dns::remove_domain);
    routes.add(admin::dns::withhold);
    routes.add(admin::dns::stop_withholding);
}

/// Registers the operator's routes for storage, recovery and membership.
fn mount_operations(routes: &mut Routes<'_>) {
    routes.add(placement::placement);
    routes.add(placement::change_placement);
    routes.add(disks::list_disks);
    routes.add(disks::add_disk);
    routes.add(disks::remove_disk);
    routes.add(doctor::run_doctor);
    routes.add(health::health);
    routes.add(health::at_risk);
    routes.add(trash::list_trash);
    routes.add(trash::read_from_trash);
    routes.add(trash::restore_from_trash);
    routes.add(trash::empty_trash);
    routes.add(trash::set_trash_period);
    routes.add(recovery::recover);
    routes.add(recovery::list_returned);
    routes.add(recovery::keep_returned);
    routes.add(admin::time::confirm_time);
    routes.add(backup::backup);
    routes.add(backup::sign_backup);
    routes.add(backup::record_backup);
    routes.add(events::events);
    routes.add(network::network);
    routes.add(members::members);
    routes.add(members::introduce);
    routes.add(members::forget);
    routes.add(invitations::invite);
    routes.add(invitations::revoke_invitation);
    routes.add(invitations::expel);
    routes.add(invitations::expel_owner);
    routes.add(invitations::secret);
}

/// Registers the routes for access keys, webhooks, the setup file and shared links.
fn mount_access(routes: &mut Routes<'_>) {
    routes.add(admin_key::locate);
    routes.add(access_keys::issue);
    routes.add(access_keys::list_access_keys);
    routes.add(access_keys::revoke);
    routes.add(access_keys::rotate);
    routes.add(access_keys::audit::list_grants);
    routes.add(access_keys::audit::search_trail);
    routes.add(access_keys::whoami);
    routes.add(access_keys::begin_session);
    routes.add(access_keys::end_session);
    routes.add(admin::identities::list_identities);
    routes.add(admin::identities::put_policy);
    routes.add(admin::identities::remove_policy);
    routes.add(admin::identities::remove_role);
    routes.add(admin::identities::remove_provider);
    routes.add(admin::identities::explain_access);
    routes.add(auth::oidc::container_credentials);
    routes.add(auth::oidc::begin_sign_in);
    routes.add(auth::oidc::finish_sign_in);
    routes.add(admin::webhooks::list_webhooks);
    routes.add(admin::webhooks::put_webhook);
    routes.add(admin::webhooks::remove_webhook);
    routes.add(admin::webhooks::reset_webhook);
    routes.add(admin::setup::export);
    routes.add(admin::setup::apply);
    routes.add(shares::create_link);
    routes.add(shares::list_links);
    routes.add(shares::revoke_link);
    routes.add(shares::share);
    routes.add(shares::unshare);
}

/// Registers the routes that read the message history, or switch to another one.
fn mount_messages(routes: &mut Routes<'_>) {
    routes.add(messages::list);
    // Before `messages::one`, which takes any name.
    routes.add(messages::stream::follow);
    routes.add(messages::one);
    routes.add(messages::adopt);
}

/// Registers the routes for buckets, their versions and imports.
fn mount_buckets(routes: &mut Routes<'_>) {
    routes.add(buckets::list_buckets);
    routes.add(buckets::list_keys);
    routes.add(buckets::make_bucket);
    routes.add(buckets::change_bucket);
    routes.add(buckets::remove_bucket);
    routes.add(buckets::settings::show_settings);
    routes.add(buckets::settings::edit_settings);
    routes.add(buckets::versions::restore_folder);
    routes.add(buckets::versions::list_versions);
    routes.add(buckets::versions::restore_version);
    routes.add(buckets::imports::list_imports);
    routes.add(buckets::imports::put_import);
    routes.add(buckets::imports::compare);
}

/// Registers the routes for `/BUCKET/KEY`.
fn mount_objects(routes: &mut Routes<'_>) {
    // These two routes match only requests with an upload link.
    routes
        .config
        .route("/{bucket}/{key:.*}", shares::uploads::upload_route());
    routes
        .config
        .route("/{bucket}/{key:.*}", shares::uploads::form_route());
    routes.add(objects::read_object);
    routes.add(objects::put_object);
    routes.add(objects::delete_object);
    routes.add(objects::preflight_object);
    // This route redirects to the path with a slash. OpenAPI cannot describe it, because it cannot
    // distinguish the path from `/{file_name}`.
    routes.config.route("/{bucket}", objects::read_bucket());
}

/// Returns the title, the version and the description of the OpenAPI document.
fn info() -> Info {
    let mut info = Info::new("Gossip CDN node", env!("CARGO_PKG_VERSION"));
    info.description = Some(
        "Stores blobs by GUID: upload to any node, download from every node. Errors use the \
         Problem Details format (RFC 9457)."
            .to_owned(),
    );
    info
}

/// The router and its OpenAPI document, which are built together.
struct Routes<'a> {
    config: &'a mut ServiceConfig,
    api: OpenApi,
}

impl Routes<'_> {
    /// Registers `route`, and adds its paths and schemas to the OpenAPI document.
    fn add<F: HttpServiceFactory + OpenApiFactory + 'static>(&mut self, route: F) {
        self.api.paths.merge(route.paths());
        let mut schemas = Vec::new();
        route.schemas(&mut schemas);
        self.api
            .components
            .get_or_insert_with(Components::new)
            .schemas
            .extend(schemas);
        self.config.service(route);
    }
}

/// Returns the hook that sets up each client connection. The hook records whether the connection is
/// encrypted and local, makes room for an abandoned request body ([`RefusedBody`]), and disconnects
/// a client that reads nothing for `idle`.
///
/// The server does not poll a response body while the client reads nothing, so the body cannot
/// detect a stalled client. The kernel can, with the option `TCP_USER_TIMEOUT` (RFC 5482), which
/// also ends a connection whose receive window stays closed.
pub fn on_connect(idle: Duration) -> impl Fn(&Stream, &mut Extensions) + Clone + Send + 'static {
    move |connection, data| {
        data.insert(RefusedBody::default());
        gossip_cdn_server::transport::on_connect(connection, data);
        doctor::on_connect(connection, data);
        if let Err(error) = connection.socket().set_user_timeout(idle) {
            tracing::debug!(%error, "cannot set TCP_USER_TIMEOUT on a client connection");
        }
    }
}

/// Middleware that runs around every route. It authenticates the request, passes it to its route,
/// and removes from the response what the client must not get.
pub async fn admit(
    mut request: ServiceRequest,
    next: Next<BoxBody>,
) -> actix_web::Result<ServiceResponse> {
    let admission = examine(request.request())
        .await
        .and_then(|()| body::content_md5::guard(&mut request));
    // The routes for files handle `HEAD` themselves, without reading the content.
    let handles_head =
        is_content_path(request.path()) || request.extensions().contains::<KeyPath>();

    let mut response = match admission {
        Ok(()) if handles_head => next.call(request).await?,
        Ok(()) => request::head_as_get(request, next).await?,
        Err(error) => reject(request, error).await?,
    };
    auth::finish(&response.request().clone(), response.response_mut());
    operations::count_bytes(response.request(), response.status());
    Ok(response)
}

/// Responds with `error` to a request that reaches no route.
///
/// The unread body is handed to the connection. The server then closes the connection after the
/// response, instead of reading a body of any length to its end.
async fn reject(mut request: ServiceRequest, error: Error) -> actix_web::Result<ServiceResponse> {
    let problem = errors::of_request(request.request(), error);
    let payload = request.extract::<actix_web::web::Payload>().await?;
    let body = Body::new(request.request(), payload, ClientTimeout::default());
    if let Some(given_up) = request.conn_data::<RefusedBody>() {
        given_up.hold(body);
    }
    Ok(request.error_response(problem))
}

/// Parses the object key or the blob GUID in a request's path, and authenticates the request.
/// Refuses preconditions on anything but a file, because no other route evaluates them.
async fn examine(request: &HttpRequest) -> Result<(), Error> {
    let service = auth::service_of(request)?;
    let key = KeyPath::parse(request, service)?;
    operations::note_subject(request, service, key.as_ref());
    // This is the path as the router sees it: `/%62lobs` is `/blobs`.
    let blob = blob_in(request.match_info().as_str())?;
    auth::admit(request, service, key, blob).await?;

    let is_read = request.method().is_safe();
    let has_precondition = preconditions_of(request.headers()).must_be_evaluated(is_read);
    if has_precondition && !operations::is_for_file(request) {
        let detail =
            "Only blobs and objects support preconditions such as If-Match; nothing was changed.";
        return Err(Error::Invalid("bad-precondition", detail.to_owned()));
    }
    Ok(())
}
