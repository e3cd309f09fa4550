//! Buckets with host names of their own (`--host NAME=BUCKET`).
//!
//! The scripts of such a bucket run, and can send any request to that name. So no such request reaches an API of the
//! node.

use actix_web::http::Method;
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_server::guard;
use gossip_cdn_server::problem::Problem;

use crate::http::errors::Fault;
use crate::http::keys::KeyPath;
use crate::http::{Context, auth, download, page};
use gossip_cdn_server::content_policy::Stage;

/// A request to the name of a bucket.
pub struct Site<'request> {
    request: &'request HttpRequest,
    context: &'request Data<Context>,
    bucket: &'request str,
}

impl<'request> Site<'request> {
    /// `None` if the request names another host.
    pub fn of(request: &'request HttpRequest) -> Option<Self> {
        let context = request.app_data::<Data<Context>>().filter(|context| !context.settings.sites.is_empty())?;
        Some(Self { request, context, bucket: context.settings.sites.get(&guard::host_name(request.head())?)? })
    }

    /// Answers the request from the bucket.
    pub async fn serve(self) -> HttpResponse {
        answer(self.request, self.context, self.bucket).await.unwrap_or_else(HttpResponse::from_error)
    }
}

async fn answer(request: &HttpRequest, context: &Data<Context>, bucket: &str) -> Result<HttpResponse, Problem> {
    match *request.method() {
        Method::GET | Method::HEAD => {}
        Method::OPTIONS => return Ok(download::allowed()),
        _ => return Err(Fault::OnlyRead.into()),
    }
    // Lists and problems need their style.
    if let Some(name) = request.path().strip_prefix("/-/assets/") {
        return page::ASSETS.answer(request, name);
    }
    let path = KeyPath::new(context.buckets.owner, bucket, request.path().strip_prefix('/').unwrap_or_default())?;
    let reach = auth::admit(request, context, Some(&path), None).await?;
    let answer = super::answer(request, context, &path, Stage::Site).await;
    let mut answer = answer.map_err(download::shared).unwrap_or_else(HttpResponse::from_error);
    reach.confine(answer.headers_mut());
    Ok(answer)
}
