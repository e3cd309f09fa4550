//! Implements the CORS rules of a bucket. They apply to its URLs at both APIs, and replace the
//! node's own headers.
//!
//! A rule only lets a browser send a request and read its answer. The request still needs its
//! signature or its key.

use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::bucket::cors::{CorsRule, CorsRules};
use gossip_cdn_schema::keys::split;
use gossip_cdn_server::guard::host_name;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::Service;
use s3s::{S3Response, dto};

use crate::errors::{ApiError, api_error};
use crate::marks::bucket_in_host;
use crate::request::Call;
use crate::response::OperationResult;

/// What the rules of a bucket say about one request.
pub struct Cors {
    origin: Option<String>,
    /// The method and the headers that a preflight asks about, or the method of another request.
    asked: (String, String),
    rule: Option<CorsRule>,
}

impl Cors {
    /// `None` unless the request is for a bucket with rules. A request with credentials and without
    /// an origin comes from no page, and its answer has `Vary: Origin` anyway.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        let text = |name| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let origin = text(header::ORIGIN);
        let has_credentials = || {
            text(header::AUTHORIZATION).is_some()
                || request.query_string().contains("&X-Amz-Signature=")
        };
        let service = request
            .app_data::<Data<Service>>()
            .filter(|_| origin.is_some() || !has_credentials())?;
        let site = || {
            service
                .sites
                .find(|| host_name(request.head()))
                .map(|site| site.record.name.clone())
        };
        let in_path = || {
            split(request.path())
                .filter(|(owner, ..)| owner.is_none())
                .map(|(_, bucket, _)| bucket.to_owned())
        };
        let rules = service
            .buckets
            .bucket(
                &site()
                    .or_else(|| bucket_in_host(request))
                    .or_else(in_path)?,
            )
            .ok()??
            .config
            .cors?;
        let method =
            text(header::ACCESS_CONTROL_REQUEST_METHOD).unwrap_or(request.method().as_str());
        let headers = text(header::ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default();
        let rule = origin
            .and_then(|origin| rules.find(origin, method, headers))
            .cloned();
        Some(Self {
            origin: origin.map(str::to_owned),
            asked: (method.to_owned(), headers.to_owned()),
            rule,
        })
    }

    /// The answer to a preflight, before [`Self::apply`].
    pub fn preflight(&self) -> HttpResponse {
        let refusal = |status, why| HttpResponse::from_error(Problem::new(status, "cors", why));
        if self.origin.is_none() || self.asked.0 == Method::OPTIONS.as_str() {
            refusal(
                StatusCode::BAD_REQUEST,
                "A preflight needs the headers Origin and Access-Control-Request-Method.",
            )
        } else if self.rule.is_none() {
            refusal(
                StatusCode::FORBIDDEN,
                "No CORS rule of this bucket allows this origin, method and headers.",
            )
        } else {
            HttpResponse::Ok().finish()
        }
    }

    /// Replaces the CORS headers of a response.
    pub fn apply(self, headers: &mut HeaderMap) {
        headers.retain(|name, _| !name.as_str().starts_with("access-control-"));
        headers.append(
            header::VARY,
            HeaderValue::from_static(
                "Origin, Access-Control-Request-Headers, Access-Control-Request-Method",
            ),
        );
        let Some(rule) = self.rule else { return };
        let lines = [
            (
                header::ACCESS_CONTROL_ALLOW_ORIGIN,
                if rule.origins.iter().any(|origin| origin == "*") {
                    Some("*".to_owned())
                } else {
                    self.origin
                },
            ),
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                Some(rule.methods.join(", ")),
            ),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, Some(self.asked.1)),
            (
                header::ACCESS_CONTROL_EXPOSE_HEADERS,
                rule.exposed.map(|names| names.join(", ")),
            ),
            (
                header::ACCESS_CONTROL_MAX_AGE,
                rule.max_age.map(|seconds| seconds.to_string()),
            ),
        ];
        for (name, text) in lines {
            text.filter(|text| !text.is_empty())
                .and_then(|text| HeaderValue::try_from(text).ok())
                .map(|value| headers.insert(name, value));
        }
    }
}

pub(crate) async fn get_bucket_cors(
    call: &Call,
    input: dto::GetBucketCorsInput,
) -> OperationResult<dto::GetBucketCorsOutput> {
    let CorsRules(rules) = call
        .bucket(&input.bucket)
        .await?
        .config
        .cors
        .ok_or_else(|| ApiError::no_setting("NoSuchCORSConfiguration", "CORS rules"))?;
    let shown = |CorsRule {
                     id,
                     origins,
                     methods,
                     headers,
                     exposed,
                     max_age,
                 }| dto::CORSRule {
        id,
        allowed_origins: origins,
        allowed_methods: methods,
        allowed_headers: headers,
        expose_headers: exposed,
        max_age_seconds: max_age,
    };
    Ok(S3Response::new(dto::GetBucketCorsOutput {
        cors_rules: Some(rules.into_iter().map(shown).collect()),
    }))
}

pub(crate) async fn put_bucket_cors(
    call: &Call,
    input: dto::PutBucketCorsInput,
) -> OperationResult<dto::PutBucketCorsOutput> {
    let parsed = |rule: dto::CORSRule| CorsRule {
        id: rule.id,
        origins: rule.allowed_origins,
        methods: rule.allowed_methods,
        headers: rule.allowed_headers,
        exposed: rule.expose_headers,
        max_age: rule.max_age_seconds,
    };
    let rules = Vec::from_iter(input.cors_configuration.cors_rules.into_iter().map(parsed));
    let rules = CorsRules(rules);
    rules
        .check()
        .map_err(|why| api_error!(InvalidRequest, "{why}"))?;
    call.store(&input.bucket, "cors", Some(rules), |config| {
        &mut config.cors
    })
    .await
}

pub(crate) async fn delete_bucket_cors(
    call: &Call,
    input: dto::DeleteBucketCorsInput,
) -> OperationResult<dto::DeleteBucketCorsOutput> {
    call.store(&input.bucket, "cors", None, |config| &mut config.cors)
        .await
}
