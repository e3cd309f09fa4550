//! Converts requests and responses between actix-web and the `s3s` crate, which implements the S3
//! wire protocol. The two depend on different versions of the `http` crate.

mod frames;
pub(super) mod utf8_headers;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::{io, iter};

use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::{Bytes, Data};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::model::object::HEADERS;
use gossip_cdn_runtime::gossip::caller_of;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_server::body::{Body, GivenUp};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request;
use gossip_cdn_server::request::metrics::{self, RequestKind};
use gossip_cdn_service::auth::Exposure;
use gossip_cdn_service::{Error, Service};
use percent_encoding::percent_decode_str;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::dto::StreamingBlob;
use s3s::service::S3ServiceBuilder;
use send_wrapper::SendWrapper;

use self::frames::Reframer;
use super::access::sigv2;
use super::checksums::{NO_MEMORY, fields};
use super::errors::{ApiError, api_error, code_in};
use super::headers::finish;
use super::write::form;
use super::xml::MAX_XML;
use super::{Api, Call, caching, completion, marks, validation};

/// Most bytes that `s3s` may hold until it has checked their signature. Clients sign frames of 64
/// KiB to 1 MiB.
const MAX_BUFFERED: usize = 16 << 20;
/// A request may hold this many bytes without reserving memory for them. The limit on uploads
/// bounds their sum.
const UNRESERVED: usize = 2 << 20;

static CONFIG: LazyLock<Arc<StaticConfigProvider>> = LazyLock::new(|| {
    let mut config = S3Config::default();
    config.xml_max_body_size = MAX_XML;
    Arc::new(StaticConfigProvider::new(Arc::new(config)))
});

/// Answers the request of an S3 client.
pub async fn serve(mut request: ServiceRequest) -> actix_web::Result<ServiceResponse> {
    request::note(request.request(), |details| {
        details.kind = RequestKind::other("s3")
    });
    let (service, guards, payload) = request.extract::<(Data<Service>, _, _)>().await?;
    let call = Rc::new(Call {
        request: request.request().clone(),
        parameters: marks::parameters(request.request())
            .map(|(name, value)| (name.into_owned(), value.into_owned()))
            .collect(),
        body: Body::new(request.request(), payload, service.settings.client_timeout),
        xml: OnceCell::new(),
        unparsed_parts: Cell::new(None),
        service,
        guards,
        bucket_name: OnceCell::new(),
        key: OnceCell::new(),
        missing_source: OnceCell::new(),
        form: OnceCell::new(),
        import: OnceCell::new(),
        answer_headers: RefCell::default(),
        access_key: OnceCell::new(),
        plain_sender: OnceCell::new(),
        principal: RefCell::default(),
        freshness: OnceCell::new(),
        copies: Cell::new(None),
        exposure: Cell::new(Exposure::Private),
        is_shared: Cell::new(false),
        buffered: Cell::new(0),
        memory: OnceCell::new(),
        prefetch: Cell::new(None),
        trailers: Cell::new(None),
        document: Cell::new(None),
        answer: Cell::new(None),
    });
    let subject = subject_of(&call);
    request::note(&call.request, |details| details.counted_for = subject);
    if let Some(answer) = preflight(&call) {
        return Ok(request.into_response(answer));
    }
    let answer = ask(&call)
        .await
        .or_else(|error| call.with_request_id(error).to_http_response())
        .map_err(Problem::internal)?;
    let mut answer = call
        .answer
        .take()
        .unwrap_or_else(|| outgoing(&call, answer));
    caching::restrict(&call, answer.headers_mut());
    if let Some(bucket) = call.bucket_name.get() {
        metrics::count_for_bucket(&call.request, answer.status(), bucket);
    }
    if let Some(given_up) = request
        .conn_data::<GivenUp>()
        .filter(|_| !answer.status().is_success())
    {
        given_up.hold(call.body.clone());
    }
    Ok(request.into_response(answer))
}

/// What the statistics count a request for, even if it is refused. One that another node forwards
/// is counted there.
fn subject_of(call: &Call) -> Option<Subject> {
    if let Some(caller) =
        caller_of(&call.request).filter(|_| validation::may_be_forwarded(&call.request))
        && matches!(call.service.trusts(caller), Ok(Some(true)))
    {
        return None;
    }
    let in_path = || {
        Some(
            percent_decode_str(call.request.path())
                .decode_utf8_lossy()
                .split('/')
                .nth(1)?
                .to_owned(),
        )
    };
    call.header("host")
        .and_then(|host| call.guards.hosts.subdomain(host))
        .or_else(in_path)
        .map(Subject::Bucket)
}

/// Lets a page of any origin send its request. [`super::access`] judges that request itself.
fn preflight(call: &Call) -> Option<HttpResponse> {
    call.header("access-control-request-method")
        .filter(|_| call.request.method() == Method::OPTIONS)?;
    let mut answer = HttpResponse::NoContent();
    answer
        .insert_header((header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"))
        .insert_header((
            header::ACCESS_CONTROL_ALLOW_METHODS,
            "GET, HEAD, PUT, POST, DELETE",
        ))
        .insert_header((
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            call.header("access-control-request-headers")
                .unwrap_or_default(),
        ));
    Some(answer.finish())
}

async fn ask(call: &Rc<Call>) -> Result<s3s::HttpResponse, ApiError> {
    if call.request.method() == Method::OPTIONS {
        return Err(api_error!(
            InvalidRequest,
            "An OPTIONS request needs the header Access-Control-Request-Method."
        ));
    }
    validation::validate(call)?;
    let answer = match validation::bucket_of_form(&call.request) {
        Some(bucket) => ask_form(call, &bucket).await,
        None => {
            Box::pin(call.check_plain_key()).await?;
            ask_s3s(call).await
        }
    };
    match &answer {
        Ok(answer) if answer.status().is_success() => {}
        Ok(answer) => Box::pin(call.check_login(code_in(answer))).await?,
        Err(ApiError(error)) => {
            Box::pin(call.check_login(Some(error.code().as_str().to_owned()))).await?
        }
    }
    answer
}

/// Stores the file of a form. The response is left in the call.
async fn ask_form(call: &Call, bucket: &str) -> Result<s3s::HttpResponse, ApiError> {
    // Whoever may post a form may learn why it was refused.
    call.is_shared.set(true);
    call.answer
        .set(Some(Box::pin(form::post_object(call, bucket)).await?));
    Ok(s3s::HttpResponse::default())
}

async fn ask_s3s(call: &Rc<Call>) -> Result<s3s::HttpResponse, ApiError> {
    let mut target = sigv2::verify(call).await?;
    if let Some(query) = call.request.uri().query() {
        target.extend(["?", query]);
    }
    let api = Api(SendWrapper::new(Rc::clone(call)));
    let service = || {
        let mut service = S3ServiceBuilder::new(api.clone());
        service.set_auth(api.clone());
        service.set_access(api.clone());
        service.set_host(api.clone());
        service.set_config(Arc::<StaticConfigProvider>::clone(&CONFIG));
        service
    };
    let request = incoming(call, &target)?;
    let answer = if utf8_headers::among(request.headers()).is_empty() {
        service().build().call(request).await
    } else {
        Box::pin(utf8_headers::ask(service, request)).await
    };
    if let Some(xml) = call.unparsed_parts.take() {
        return Box::pin(completion::complete_from_xml(call, &xml)).await;
    }
    answer.map_err(|error| Error::internal(format_args!("{error:?}")).into())
}

fn incoming(call: &Rc<Call>, target: &str) -> Result<s3s::HttpRequest, ApiError> {
    let head = http1::Request::builder()
        .method(call.request.method().as_str())
        .uri(target);
    let headers = call.request.headers();
    // `s3s` would take a plain key for a malformed signature.
    let names = headers
        .keys()
        .filter(|name| *name != header::AUTHORIZATION || call.plain_sender.get().is_none());
    let head = names.fold(head, |head, name| {
        let values = headers.get_all(name).map(HeaderValue::as_bytes);
        if HEADERS.contains(&name.as_str()) {
            // `s3s` refuses these headers if they are repeated. A signature covers them joined by
            // commas, too.
            return head.header(name.as_str(), values.collect::<Vec<_>>().join(&b','));
        }
        values.fold(head, |head, value| head.header(name.as_str(), value))
    });
    // `s3s` answers 411 to a stream of unknown length, so a request without a body needs an empty
    // one.
    let has_body = call
        .header("content-length")
        .or_else(|| call.header("transfer-encoding"))
        .is_some();
    let body = if has_body {
        body_of(Rc::clone(call)).into()
    } else {
        s3s::Body::empty()
    };
    head.body(body)
        .map_err(|error| api_error!(InvalidRequest, "The request cannot be read: {error}."))
}

fn body_of(call: Rc<Call>) -> StreamingBlob {
    let is_signed = call.header("authorization").is_some();
    let mut reframer = Reframer::new(
        is_signed
            && call.header("x-amz-content-sha256") == Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
    );
    // `s3s` polls this stream after the access check, which may have received the body already.
    let receiver = Rc::clone(&call);
    let received =
        stream::iter(iter::once_with(move || receiver.xml.get().cloned().map(Ok)).flatten());
    StreamingBlob::wrap(SendWrapper::new(received.chain(call.body.clone()).map(
        move |chunk| {
            let chunk = chunk.map_err(io::Error::other)?;
            call.buffered.update(|bytes| bytes + chunk.len());
            if call.buffered.get() > MAX_BUFFERED {
                return Err(io::Error::other(format!(
                    "a signed chunk is larger than {MAX_BUFFERED} bytes"
                )));
            }
            if call.buffered.get() > UNRESERVED {
                call.reserve(MAX_BUFFERED)
                    .map_err(|_| io::Error::other(NO_MEMORY))?;
            }
            Ok(reframer.pass(chunk))
        },
    )))
}

fn outgoing(call: &Call, answer: s3s::HttpResponse) -> HttpResponse {
    let code = code_in(&answer);
    code.as_ref().inspect(|code| {
        request::note(&call.request, |details| {
            details.error = Some((*code).clone())
        })
    });
    let (mut head, body) = answer.into_parts();
    let status =
        StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let length = head
        .headers
        .remove("content-length")
        .and_then(|length| length.to_str().ok()?.parse().ok());
    let mut answer = HttpResponse::build(status);
    for (name, value) in &head.headers {
        answer.append_header(fields::outgoing_header(name.as_str(), value.as_bytes()));
    }
    finish(
        call,
        &mut answer,
        head.headers
            .get("content-type")
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default(),
    );
    match length {
        _ if status == StatusCode::NOT_MODIFIED => answer.finish(),
        Some(length) => answer.body(SizedStream::new(length, body.map_err(io::Error::other))),
        None if code.is_some() => answer.body(call.detailed(
            &code.unwrap_or_default(),
            &String::from_utf8_lossy(&body.bytes().unwrap_or_default()),
        )),
        None => answer.body(amended(
            call,
            call.document
                .take()
                .or_else(|| body.bytes())
                .unwrap_or_default(),
        )),
    }
}

/// Fixes some details of the XML that `s3s` writes.
fn amended(call: &Call, xml: Bytes) -> Bytes {
    let xml = fields::outgoing_xml(&xml).map_or(xml, Bytes::from);
    if call.parameter("attributes").is_some() {
        // In this one answer S3 writes the entity tag without quotation marks.
        return String::from_utf8_lossy(&xml)
            .replace("<ETag>\"", "<ETag>")
            .replace("\"</ETag>", "</ETag>")
            .into();
    }
    // A parser would read a carriage return in a key as a line feed (XML 1.0 section 2.11).
    if xml.contains(&b'\r') {
        String::from_utf8_lossy(&xml).replace('\r', "&#13;").into()
    } else {
        xml
    }
}
