//! Virtual hosting: serves a bucket under its own host name (`--host NAME=BUCKET`).
//!
//! Pages in such a bucket may run scripts, which can send any request to that host name. For this reason, the node's
//! APIs are not available under that host name.

use std::rc::Rc;

use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::guard;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::{metrics, note};
use gossip_cdn_service::Service;
use gossip_cdn_service::barriers::Freshness;

use crate::auth::may::Target as _;
use crate::blobs::download;
use crate::buckets::keys::KeyPath;
use crate::errors::HttpError;
use crate::{auth, operations, page};

/// A request to the name of a bucket.
pub struct Site<'request> {
    request: &'request HttpRequest,
    service: &'request Data<Service>,
    name: &'request str,
    bucket: &'request str,
}

impl<'request> Site<'request> {
    /// `None` if the request names another host.
    pub fn of(request: &'request HttpRequest) -> Option<Self> {
        let service = request.app_data::<Data<Service>>().filter(|service| !service.settings.sites.is_empty())?;
        let (name, bucket) = service.settings.sites.get_key_value(&guard::host_name(request.head())?)?;
        Some(Self { request, service, name, bucket })
    }

    /// Answers the request from the bucket.
    pub async fn serve(self) -> HttpResponse {
        let Self { request, service, name, bucket } = self;
        note(request, |details| details.kind = operations::on_file("site", request.method()));
        metrics::count_for_site(request, name);
        let answer = answer(request, service, bucket).await.unwrap_or_else(HttpResponse::from_error);
        operations::count_bytes(request, answer.status());
        answer
    }
}

async fn answer(request: &HttpRequest, service: &Data<Service>, bucket: &str) -> Result<HttpResponse, HttpError> {
    match *request.method() {
        Method::GET | Method::HEAD => {}
        Method::OPTIONS => return Ok(download::allowed()),
        _ => {
            let why = "This host name serves a bucket read-only. Send write requests to the node's own address.";
            return Err(HttpError(
                Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", why).header("Allow", "GET, HEAD, OPTIONS"),
            ));
        }
    }
    // Lists and problems need their style.
    if let Some(name) = request.path().strip_prefix("/-/assets/") {
        return page::ASSETS.answer(request, name).map_err(HttpError);
    }
    let path = KeyPath::new(service.buckets.owner, bucket, request.path().strip_prefix('/').unwrap_or_default())?;
    let answer = async {
        auth::admit(request, service, Some(path.clone()), None).await?;
        if !service.settings.is_locked {
            // The visitors of a site have no credentials, even where nobody needs any.
            request.extensions_mut().insert(Rc::new(Freshness::anonymous()));
        }
        auth::check_fresh(request, Right::Read, path.resource()).await?;
        super::answer(request, service, &path, ContentPolicy::Site).await.map_err(download::shared)
    };
    let mut answer = answer.await.unwrap_or_else(HttpResponse::from_error);
    auth::finish(request, &mut answer);
    Ok(answer)
}
