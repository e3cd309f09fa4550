//! The server of the demo's console: its page, the state that the page draws, and the controls.
//!
//! - `GET /-/demo` returns what each node knows.
//! - `POST /-/demo/nodes` adds a node.
//! - `POST /-/demo/nodes/NAME/stop`, `start`, `cut` and `heal` change that node.
//! - `POST /-/demo/nodes/NAME/upload`, `write`, `send` and `send-ordered` forward the body to a
//!   fixed route of that node.
//!
//! The server protects itself as follows:
//!
//! 1. The server listens on loopback, and has a port of its own. So no uploaded file and no site
//!    shares its origin.
//! 2. It refuses other host names (DNS rebinding) and the requests of other pages (cross-site
//!    request forgery).
//! 3. It refuses what has passed a proxy, because a site of the demo could name this server as its
//!    origin.
//! 4. No request has a query, and a control has no body. So no client can choose a path, an address
//!    or a flag.

use std::io;

use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::{Method, StatusCode, header};
use actix_web::middleware::{Next, from_fn};
use actix_web::web::{self, Data, Path, Payload};
use actix_web::{App, HttpRequest, HttpResponse};
use futures_util::StreamExt as _;
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_platform::net::Listener;
use gossip_cdn_server::assets::{self, Assets};
use gossip_cdn_server::guard::Guards;
use gossip_cdn_server::page::Page;
use gossip_cdn_server::problem::{self, Problem};
use gossip_cdn_server::{request, serve};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use super::network::{Control, stopped_node, unknown_node};
use super::view::{NOTE, State, View};

/// The files of the page.
const ASSETS: Assets = Assets(gossip_cdn_server::assets!("../../../web":
    "api.js" "demo/controls.js" "demo/demo.js" "demo/messages.js" "demo/note.js"
    "demo/picture.js" "demo/texts.js" "dom.js" "format.js" "icon.svg" "live.js" "notices.js"
    "page.css" "texts.js"));

/// The headers with which a proxy, such as a node in front of an origin, marks a request.
const PROXY_MARKS: [&str; 4] = ["cdn-loop", "forwarded", "via", "x-forwarded-for"];

const HINT: &str = "This is the console of the demo, which stores nothing. Open / in a browser, \
                    or use the port of a node.";

/// Asks the demo's thread to apply a control.
pub(super) struct ControlRequest {
    pub(super) control: Control,
    pub(super) reply: oneshot::Sender<Result<String, Problem>>,
}

/// Asks the demo's thread for its state.
pub(super) type ViewRequest = oneshot::Sender<View>;

/// How the server reaches the demo's thread, which owns the nodes.
struct Demo {
    controls: mpsc::Sender<ControlRequest>,
    views: mpsc::Sender<ViewRequest>,
}

impl Demo {
    /// Asks the demo's thread for the state of all nodes.
    async fn view(&self) -> Result<View, Problem> {
        let (reply, answer) = oneshot::channel();
        self.views.try_send(reply).map_err(|_| unavailable())?;
        answer.await.map_err(|_| unavailable())
    }

    /// Has the demo's thread apply a control, and responds with its message. `body` must be empty.
    async fn apply(&self, control: Control, mut body: Payload) -> Result<HttpResponse, Problem> {
        if body.next().await.is_some() {
            return Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "bad-body",
                "A control takes no body. Nothing was changed.",
            ));
        }

        let (reply, answer) = oneshot::channel();
        self.controls
            .try_send(ControlRequest { control, reply })
            .map_err(|_| unavailable())?;
        let message = answer.await.map_err(|_| unavailable())??;
        Ok(HttpResponse::Ok().json(json!({ "message": message })))
    }
}

/// Returns the error for a request that the demo's thread cannot take.
fn unavailable() -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "busy",
        "The demo is busy, or is stopping. Try again.",
    )
}

/// Starts the server on its own thread.
pub(super) fn start(
    listener: Listener,
    controls: mpsc::Sender<ControlRequest>,
    views: mpsc::Sender<ViewRequest>,
) -> io::Result<serve::Server> {
    let demo = Data::new(Demo { controls, views });
    let app = move || {
        let routes = [
            ("/", Method::GET),
            ("/-/demo", Method::GET),
            ("/-/demo/nodes", Method::POST),
            ("/-/demo/nodes/{name}/{action}", Method::POST),
        ];
        // From these routes, an unknown request gets 404 or 405.
        let routes = routes.map(|(path, method)| (path.to_owned(), vec![method]));
        App::new()
            .app_data(Data::clone(&demo))
            .app_data(Data::new(ASSETS))
            .app_data(Data::new(problem::Routes::new(routes, HINT)))
            .route("/", web::get().to(page))
            .route("/-/demo", web::get().to(state))
            .route("/-/demo/nodes", web::post().to(add))
            .route("/-/demo/nodes/{name}/{action}", web::post().to(act))
            .service(assets::asset)
            .default_service(web::to(problem::not_found))
            .wrap(from_fn(guard))
            .wrap(from_fn(request::observe))
    };
    let settings = serve::Settings {
        workers: Some(1),
        ..serve::Settings::default()
    };

    serve::serve(vec![listener], settings, app, |_, _| ())
}

/// Middleware that applies [`check`] to every request.
async fn guard(request: ServiceRequest, next: Next<BoxBody>) -> actix_web::Result<ServiceResponse> {
    match check(&request) {
        Ok(()) => next.call(request).await,
        Err(problem) => Ok(request.error_response(problem)),
    }
}

/// Refuses a request that has passed a proxy, comes from another host name or origin, or has a
/// query.
fn check(request: &ServiceRequest) -> Result<(), Problem> {
    let is_proxied = PROXY_MARKS
        .iter()
        .any(|name| request.headers().contains_key(*name));
    if is_proxied || Guards::default().check(request.head()).is_err() {
        let detail = "The demo's console answers only its own page and programs on this machine, \
                      at 127.0.0.1 or localhost.";
        return Err(Problem::new(StatusCode::FORBIDDEN, "origin", detail));
    }
    if !request.query_string().is_empty() {
        return Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "bad-query",
            "The demo's console takes no parameters. Nothing was changed.",
        ));
    }
    Ok(())
}

/// Serves the console's page.
async fn page() -> HttpResponse {
    let body = "<h1>Demo</h1><p class=\"lead\">This page needs JavaScript. In a terminal, \
                <code>gossip-cdn demo --help</code> lists the same controls.</p>";
    Page {
        title: "Demo · Gossip CDN",
        label: "demo",
        script: Some("demo/demo.js"),
        body,
        ..Page::default()
    }
    .respond(ASSETS, HttpResponse::Ok())
}

async fn state(demo: Data<Demo>) -> Result<HttpResponse, Problem> {
    Ok(HttpResponse::Ok()
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .json(demo.view().await?))
}

async fn add(demo: Data<Demo>, body: Payload) -> Result<HttpResponse, Problem> {
    demo.apply(Control::Add, body).await
}

/// Handles `POST /-/demo/nodes/{name}/{action}`. The action is either a control, which the demo
/// applies, or a write, which is forwarded to the node.
async fn act(
    demo: Data<Demo>,
    path: Path<(String, String)>,
    request: HttpRequest,
    body: Payload,
) -> Result<HttpResponse, Problem> {
    let (name, action) = path.into_inner();
    let (method, route) = match action.as_str() {
        "stop" => return demo.apply(Control::Stop(name), body).await,
        "start" => return demo.apply(Control::Start(name), body).await,
        "cut" => return demo.apply(Control::Cut(name), body).await,
        "heal" => return demo.apply(Control::Heal(name), body).await,
        "upload" => (Method::POST, "/blobs".to_owned()),
        "write" => (Method::PUT, format!("/blobs/{NOTE}/note.txt")),
        "send" => (Method::POST, "/-/messages".to_owned()),
        "send-ordered" => (
            Method::POST,
            "/-/messages?channel=ordered&timeout=0".to_owned(),
        ),
        _ => {
            return Err(Problem::new(
                StatusCode::NOT_FOUND,
                "unknown-control",
                "The demo has no such control.",
            ));
        }
    };

    let nodes = demo.view().await?.nodes;
    let node = nodes
        .iter()
        .find(|node| node.name == name)
        .ok_or_else(|| unknown_node(nodes.len()))?;
    if node.state == State::Stopped {
        return Err(stopped_node(&name));
    }
    forward(method, &format!("{}{route}", node.url), &request, body).await
}

/// Sends the body of a request to a node, as any client could, and returns the node's response.
async fn forward(
    method: Method,
    url: &str,
    request: &HttpRequest,
    body: Payload,
) -> Result<HttpResponse, Problem> {
    let settings = ClientSettings {
        response_timeout: None,
        ..ClientSettings::default()
    };
    let client = settings.build();
    let mut forwarded = client
        .request(method, url)
        .no_decompress()
        .insert_header((header::ACCEPT, "application/json"));
    if let Some(media_type) = request.headers().get(header::CONTENT_TYPE) {
        forwarded = forwarded.insert_header((header::CONTENT_TYPE, media_type));
    }

    let no_answer = |why: String| {
        Problem::new(
            StatusCode::BAD_GATEWAY,
            "no-answer",
            format!("The node did not answer: {why}."),
        )
    };
    let mut response = forwarded
        .send_stream(body)
        .await
        .map_err(|error| no_answer(error.to_string()))?;
    let response_body = response
        .body()
        .await
        .map_err(|error| no_answer(error.to_string()))?;

    let media_type = if response.status().is_success() {
        "application/json"
    } else {
        problem::MEDIA_TYPE
    };
    let mut reply = HttpResponse::build(response.status());
    reply.content_type(media_type);
    if let Some(copies) = response.headers().get("durable-copies") {
        reply.insert_header(("durable-copies", copies));
    }
    Ok(reply.body(response_body))
}
