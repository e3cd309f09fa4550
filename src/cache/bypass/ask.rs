//! Asks an origin about a visitor's request, without using the cache. Forward auth uses this to
//! learn whether the visitor may pass.

use std::net::IpAddr;
use std::sync::Arc;

use actix_web::HttpResponse;
use actix_web::dev::RequestHead;
use actix_web::http::Method;
use actix_web::web::Data;
use gossip_cdn_server::guard::host_port;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::serve::Departure;

use crate::Worker;
use crate::origins::{Lane, PublicUrl};
use crate::request::{Request, Sender};
use crate::status::CacheError;
use crate::visit::{Destination, refuse_loop};

/// The request about which an origin is asked.
pub struct Question<'a> {
    /// Its URL and its headers.
    pub request: &'a RequestHead,
    /// Whether it has come by HTTPS.
    pub is_https: bool,
    /// The visitor's address.
    pub client: IpAddr,
}

/// Sends `GET` with the visitor's headers and without a body to `destination`. Returns the
/// response, which is never stored, or fails if there is none.
pub async fn ask(
    worker: &Data<Worker>,
    destination: Destination<'_>,
    question: Question<'_>,
) -> Result<HttpResponse, Problem> {
    let headers = &question.request.headers;
    refuse_loop(headers, destination.name)?;
    let url = PublicUrl {
        is_https: question.is_https,
        name: destination.name.to_owned(),
        port: host_port(question.request),
        path: question.request.uri.path().to_owned(),
    };
    // This request belongs to no connection, so no client can cancel it by leaving.
    let never_departs = Departure::default();
    let request = Request::new(
        Data::clone(worker),
        Arc::clone(destination.origin),
        destination.message(Method::GET, url, headers, question.client),
        Sender::Client,
        never_departs,
    );
    let asking = request.ask_origin(Lane::Passthrough, &Method::GET, &request.headers);
    let response = asking.await.map_err(CacheError::problem)?;
    Ok(request.pass_on(response))
}
