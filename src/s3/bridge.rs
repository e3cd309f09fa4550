//! Connects actix-web to the `s3s` crate, which implements the S3 wire protocol. The two depend on
//! different versions of the `http` crate, so requests and responses are converted.

mod frames;
pub(crate) mod hooks;
mod incoming;
mod outgoing;
mod query;
mod two_passes;
mod verified;

use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use actix_web::HttpResponse;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::{Method, header};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_runtime::gossip::caller_of;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_server::body::RefusedBody;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::metrics::{self, RequestKind};
use gossip_cdn_server::request::note;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Exposure;
use percent_encoding::percent_decode_str;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::S3ServiceBuilder;

use self::hooks::Hooks;
use self::verified::Verified;
use super::access::{AccessCheck, login, sigv2, sts};
use super::errors::{ApiError, api_error, code_in, is_wrong_signature};
use super::request::Request;
use super::response::{PublicObject, Substitute, set_header};
use super::write::form;
use super::xml::MAX_XML;
use super::{caching, marks, validation};

static CONFIG: LazyLock<Arc<StaticConfigProvider>> = LazyLock::new(|| {
    let mut config = S3Config::default();
    config.xml_max_body_size = MAX_XML;
    // `s3s` would compare a request's date with the machine's clock. `validation::check_time` uses
    // the network's time instead.
    config.presigned_url_max_skew_time_secs = u32::MAX;
    // `--max-blob` limits an upload, also one that passes `s3s` twice.
    config.put_object_max_size = None;
    config.custom_route_max_body_size = None;
    // The parameter `x-id` must not choose the operation, because SigV2 does not sign it.
    config.operation_id_routing = false;
    config.unsigned_amz_header_allowlist = vec![validation::CLOUDFRONT_ID.to_owned()];
    Arc::new(StaticConfigProvider::new(Arc::new(config)))
});

/// A response that lacks its caching headers.
enum Response {
    /// A response in the types of `s3s`, which must still be converted.
    S3s(s3s::HttpResponse),
    /// The response to a form, or the response of another node.
    Actix(HttpResponse),
}

/// Answers the request of an S3 client.
pub fn serve(
    received: ServiceRequest,
) -> LocalBoxFuture<'static, actix_web::Result<ServiceResponse>> {
    Box::pin(serve_unboxed(received))
}

/// Answers an S3 request, and records it for the log and the metrics.
async fn serve_unboxed(mut received: ServiceRequest) -> actix_web::Result<ServiceResponse> {
    note(received.request(), |details| {
        details.kind = RequestKind::other("s3");
    });
    let (service, guards, payload) = received.extract::<(_, _, _)>().await?;
    let http = received.request().clone();
    let request = Rc::new(Request::new(http, payload, service, guards));
    let subject = traffic_subject(&request);
    note(&request.http, |details| details.counted_for = subject);

    if let Some(response) = answer_preflight(&request) {
        return Ok(received.into_response(response));
    }
    let access = Rc::new(AccessCheck::new(&request));
    let response = match handle(&access).await {
        Ok(response) => response,
        Err(error) if marks::is_for_sts(&request.http) => {
            Response::Actix(sts::error_response(&error))
        }
        Err(error) => Response::S3s(error.into_response(&request).map_err(Problem::internal)?),
    };
    let response = finish(&access, response);

    if let Some(bucket) = &access.verdict().bucket {
        metrics::count_for_bucket(&request.http, response.status(), bucket);
    }
    // Hand the unread body of a refused request to the connection, which then closes after the
    // response. Otherwise the server would read the rest of the body, however long that is.
    if !response.status().is_success()
        && let Some(given_up) = received.conn_data::<RefusedBody>()
    {
        given_up.hold(request.body.clone());
    }
    Ok(received.into_response(response))
}

/// Returns the bucket for which the traffic statistics count a request, even if it is refused.
/// Returns `None` for a forwarded request, because the node that forwards it has counted it.
fn traffic_subject(request: &Request) -> Option<Subject> {
    // A request counts as forwarded only if a trusted node has sent it.
    if let Some(caller) = caller_of(&request.http)
        && validation::may_be_forwarded(&request.http)
        && let Ok(Some(true)) = request.service.trusts(caller)
    {
        return None;
    }

    if let Some(host) = request.header("host")
        && let Some(bucket) = request.guards.hosts.subdomain(host)
    {
        return Some(Subject::Bucket(bucket));
    }
    let path = percent_decode_str(request.http.path()).decode_utf8_lossy();
    let bucket = path.split('/').nth(1)?;
    Some(Subject::Bucket(bucket.to_owned()))
}

/// Answers a CORS preflight, or returns `None` for any other request. A page of any origin may send
/// its request, because [`super::access`] checks that request itself.
fn answer_preflight(request: &Request) -> Option<HttpResponse> {
    let is_preflight = request.http.method() == Method::OPTIONS
        && request.header("access-control-request-method").is_some();
    if !is_preflight {
        return None;
    }

    let methods = "GET, HEAD, PUT, POST, DELETE";
    let headers = request
        .header("access-control-request-headers")
        .unwrap_or_default();
    let response = HttpResponse::NoContent()
        .insert_header((header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"))
        .insert_header((header::ACCESS_CONTROL_ALLOW_METHODS, methods))
        .insert_header((header::ACCESS_CONTROL_ALLOW_HEADERS, headers))
        .finish();
    Some(response)
}

/// Validates a request and runs its operation. Counts a wrong signature as a failed login.
async fn handle(access: &Rc<AccessCheck>) -> Result<Response, ApiError> {
    let request = &access.request;
    // The caller has already answered a proper CORS preflight.
    if request.http.method() == Method::OPTIONS {
        return Err(api_error!(
            InvalidRequest,
            "An OPTIONS request needs the header Access-Control-Request-Method."
        ));
    }
    validation::validate(request)?;

    let result = if marks::is_for_sts(&request.http) {
        Box::pin(sts::answer(access)).await.map(Response::Actix)
    } else if let Some(bucket) = validation::bucket_of_form(&request.http) {
        let response = Box::pin(form::post_object(access, &bucket)).await;
        response.map(Response::Actix)
    } else {
        let plain_sender = Box::pin(login::authenticate_plain_key(request)).await?;
        run_s3s(access, Hooks::new(access, plain_sender)).await
    };

    // A success is returned at once. A failure may have been a guess at a secret.
    let error_code = match &result {
        Ok(Response::S3s(response)) if !response.status().is_success() => code_in(response),
        Err(error) => Some(error.code().to_owned()),
        Ok(Response::S3s(_) | Response::Actix(_)) => return result,
    };
    Box::pin(access.check_failed_login(error_code.as_deref())).await?;
    result
}

/// Lets `s3s` verify and parse the request, and run its operation.
async fn run_s3s(access: &AccessCheck, hooks: Hooks) -> Result<Response, ApiError> {
    let has_v2_signature = sigv2::verify(access).await?;
    validation::check_time(&access.request)?;
    let mut request = incoming::convert(&hooks)?;
    if has_v2_signature {
        Verified { trailers: None }
            .replace_signature(&mut request)
            .map_err(internal_error)?;
    }

    let result = if two_passes::are_needed(&request) {
        Box::pin(two_passes::handle(|| new_service(&hooks), request)).await
    } else {
        new_service(&hooks).build().call(request).await
    };
    let response = result.map_err(internal_error)?;
    if let Some(refusal) = hooks.take_refusal() {
        return Err(refusal);
    }
    if is_wrong_signature(&response) {
        return Err(ApiError::wrong_signature());
    }
    apply_substitute(response)
}

fn internal_error(error: s3s::HttpError) -> Error {
    Error::internal(format_args!("{error:?}"))
}

/// Has `s3s` verify the signature of an STS request whose `body` has been read, without running an
/// operation. Converts a refusal into the error that STS has for it.
pub(crate) async fn verify_signature(
    access: &Rc<AccessCheck>,
    body: Bytes,
) -> Result<(), ApiError> {
    validation::check_time(&access.request)?;
    let hooks = Hooks::new(access, None);
    let request = incoming::convert(&hooks)?.map(|_| body.into());
    let verdict = two_passes::verify(new_service(&hooks), request)
        .await
        .map_err(internal_error)?;
    match verdict {
        Ok(accepted) if accepted.credentials.is_some() => Ok(()),
        // `s3s` also accepts a request that has no signature.
        Ok(_) => Err(ApiError::wrong_signature()),
        Err(refusal) => Err(match code_in(&refusal).as_deref() {
            Some("SignatureDoesNotMatch") => ApiError::wrong_signature(),
            _ if refusal.status().is_server_error() => {
                api_error!(
                    ServiceUnavailable,
                    "This node cannot check the key now. Try again."
                )
            }
            _ => ApiError::custom(
                "InvalidClientTokenId",
                http1::StatusCode::FORBIDDEN,
                "The key or its signature is not valid.".to_owned(),
            ),
        }),
    }
}

/// Returns the builder of an `s3s` service that calls `hooks`.
fn new_service(hooks: &Hooks) -> S3ServiceBuilder {
    let mut service = S3ServiceBuilder::new(hooks.clone());
    service.set_auth(hooks.clone());
    service.set_access(hooks.clone());
    service.set_host(hooks.clone());
    service.set_config(Arc::<StaticConfigProvider>::clone(&CONFIG));
    service
}

/// Replaces what `s3s` has written, if the operation has attached a [`Substitute`]: a response that
/// `s3s` cannot produce itself. Any other response passes unchanged.
fn apply_substitute(mut response: s3s::HttpResponse) -> Result<Response, ApiError> {
    match response.extensions_mut().remove() {
        None => {}
        Some(Substitute::Document(xml)) => {
            *response.body_mut() = xml.into();
            set_header(response.headers_mut(), "content-type", "application/xml");
        }
        Some(Substitute::NotModified) => {
            *response.status_mut() = http1::StatusCode::NOT_MODIFIED;
            // `s3s` has added these for the `response-` parameters, but a 304 has no content.
            for name in [
                "content-type",
                "content-disposition",
                "content-encoding",
                "content-language",
            ] {
                response.headers_mut().remove(name);
            }
        }
        Some(Substitute::Forwarded(forwarded)) => {
            let mut response = HttpResponse::with_body(forwarded.status, forwarded.body);
            *response.headers_mut() = forwarded.headers;
            return Ok(Response::Actix(response.map_into_boxed_body()));
        }
        Some(Substitute::Error(error)) => return Err(error),
    }
    Ok(Response::S3s(response))
}

/// Converts a response for actix-web, and sets its caching headers.
fn finish(access: &AccessCheck, response: Response) -> HttpResponse {
    let verdict = access.verdict();
    let mut exposure = verdict.exposure;
    let mut response = match response {
        Response::S3s(response) => {
            if response.extensions().get::<PublicObject>().is_some() {
                exposure = Exposure::Public;
            }
            outgoing::convert(&access.request, verdict, response)
        }
        Response::Actix(response) => response,
    };
    caching::restrict(access, exposure, response.headers_mut());
    response
}
