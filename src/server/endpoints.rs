//! The endpoints that every server provides: `/healthz` (liveness), `/readyz` (readiness) and
//! `/openapi.json`.
//!
//! The application must register [`Ready`] and [`Document`] as actix-web application data.

#![expect(
    unreachable_pub,
    reason = "the routing macros put the handler, with the visibility of its route, into a \
              function"
)]

use std::sync::Arc;

use actix_web::http::{Method, StatusCode};
use actix_web::web::{Bytes, Data};
use actix_web::{HttpResponse, get};
use utoipa::openapi::{OpenApi, PathItem};

use crate::problem::Problem;

/// Tells whether requests can be served, or why not.
#[derive(Clone)]
pub struct Ready(Arc<dyn Fn() -> Result<(), String> + Send + Sync>);

impl Ready {
    /// Creates a readiness test from `check`, which is called for each request and must not block.
    pub fn new(check: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }

    /// Fails with the reason if requests cannot be served.
    pub fn check(&self) -> Result<(), String> {
        (self.0)()
    }
}

/// The OpenAPI description, serialised once.
#[derive(Clone)]
pub struct Document(Bytes);

impl Document {
    /// Serialises `api`.
    ///
    /// # Panics
    ///
    /// If a schema in `api` has a key that is not text. Schemas made by utoipa have none.
    pub fn new(api: &OpenApi) -> Self {
        Self(Bytes::from(
            serde_json::to_vec(api).expect("an OpenAPI document can be serialised as JSON"),
        ))
    }
}

/// Returns each path of `api` with its methods.
pub fn routes(api: &OpenApi) -> impl Iterator<Item = (String, Vec<Method>)> {
    api.paths
        .paths
        .iter()
        .map(|(path, item)| (path.clone(), methods(item)))
}

/// Returns the methods for which a path has an operation.
fn methods(item: &PathItem) -> Vec<Method> {
    let operations = [
        (&item.get, Method::GET),
        (&item.head, Method::HEAD),
        (&item.put, Method::PUT),
        (&item.post, Method::POST),
        (&item.delete, Method::DELETE),
        (&item.patch, Method::PATCH),
        (&item.options, Method::OPTIONS),
        (&item.trace, Method::TRACE),
    ];
    operations
        .into_iter()
        .filter(|(operation, _)| operation.is_some())
        .map(|(_, method)| method)
        .collect()
}

/// Liveness check: reports that the process is running.
///
/// If the process cannot serve requests, the body gives the reason. No restart is needed: recovery
/// is automatic.
#[utoipa::path(
    tag = "service",
    responses((
        status = 200,
        description = "The process is running; the body is `ok`, or the reason why it cannot \
                       serve requests",
        body = String,
        content_type = "text/plain",
    )),
)]
#[get("/healthz")]
pub async fn healthz(ready: Data<Ready>) -> HttpResponse {
    match ready.check() {
        Ok(()) => plain("ok\n".to_owned()),
        Err(why) => plain(format!("degraded: {why}\n")),
    }
}

/// Readiness check: reports whether the process can serve requests.
#[utoipa::path(
    tag = "service",
    responses(
        (
            status = 200,
            description = "The process can serve requests",
            body = String,
            content_type = "text/plain",
        ),
        (
            status = 503,
            description = "The process cannot serve requests; `detail` gives the reason",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/readyz")]
pub async fn readyz(readiness: Data<Ready>) -> Result<HttpResponse, Problem> {
    match readiness.check() {
        Ok(()) => Ok(ready_response()),
        Err(why) => Err(not_ready("not-ready", why)),
    }
}

/// Returns the response to a readiness check that passes.
pub fn ready_response() -> HttpResponse {
    plain("ready\n".to_owned())
}

/// Returns the response to a readiness check that fails, with a `code` for programs and a sentence
/// for people.
pub fn not_ready(code: &'static str, why: String) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, why).header("Retry-After", 1)
}

/// Returns the OpenAPI description of this API.
#[utoipa::path(
    tag = "service",
    responses((
        status = 200,
        description = "An OpenAPI 3.1 document",
        content_type = "application/json",
    )),
)]
#[get("/openapi.json")]
pub async fn openapi(document: Data<Document>) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("application/json")
        .insert_header(("cache-control", "no-cache"))
        .body(document.0.clone())
}

/// Returns a 200 response with plain text that must not be cached.
fn plain(text: String) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/plain; charset=utf-8")
        .insert_header(("cache-control", "no-store"))
        .body(text)
}

#[cfg(test)]
mod tests {
    use actix_web::{App, test};

    use super::*;

    #[actix_web::test]
    async fn a_process_that_cannot_serve_says_why() {
        let ready = Data::new(Ready::new(|| Err("the store is opening".to_owned())));
        let app =
            test::init_service(App::new().app_data(ready).service(readyz).service(healthz)).await;
        let answer =
            test::call_service(&app, test::TestRequest::get().uri("/readyz").to_request()).await;
        assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(answer.headers().contains_key("retry-after"));
        assert!(
            test::read_body(answer)
                .await
                .windows(20)
                .any(|text| text == b"the store is opening")
        );
        let answer =
            test::call_service(&app, test::TestRequest::get().uri("/healthz").to_request()).await;
        assert_eq!(answer.status(), StatusCode::OK, "it lives");
        assert_eq!(
            test::read_body(answer).await,
            "degraded: the store is opening\n"
        );
    }
}
