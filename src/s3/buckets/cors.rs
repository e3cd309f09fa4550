//! Implements the CORS rules of a bucket. They apply to its URLs at both APIs, and replace the
//! node's own headers.
//!
//! A rule only lets a browser send a request and read its response. The request still needs its
//! signature or its key.

use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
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

/// What the CORS rules of a bucket say about one request.
pub struct Cors {
    origin: Option<String>,
    /// The method that a preflight asks about, or the method of any other request.
    method: String,
    /// The headers that a preflight asks about. Empty for any other request.
    requested_headers: String,
    /// The rule that allows the request, if any does.
    rule: Option<CorsRule>,
}

impl Cors {
    /// Finds the rule for a request. Returns `None` if the request is not for a bucket with CORS
    /// rules, or if the rules cannot matter to it.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        let origin = header_text(request, header::ORIGIN);
        // A request without `Origin` comes from no web page. If it has credentials, its response
        // gets `Vary: Origin` anyway, so the rules would add nothing.
        if origin.is_none() && has_credentials(request) {
            return None;
        }

        let service = request.app_data::<Data<Service>>()?;
        let bucket_name = bucket_name_of(service, request)?;
        let Ok(Some(bucket)) = service.buckets.bucket(&bucket_name) else {
            return None;
        };
        let rules = bucket.config.cors?;

        let method = header_text(request, header::ACCESS_CONTROL_REQUEST_METHOD)
            .unwrap_or(request.method().as_str());
        let requested_headers =
            header_text(request, header::ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default();
        let rule = origin.and_then(|origin| rules.find(origin, method, requested_headers));
        Some(Self {
            origin: origin.map(str::to_owned),
            method: method.to_owned(),
            requested_headers: requested_headers.to_owned(),
            rule: rule.cloned(),
        })
    }

    /// Returns the response to a preflight. [`Self::apply`] then adds its CORS headers.
    pub fn preflight(&self) -> HttpResponse {
        let refusal =
            |status, message| HttpResponse::from_error(Problem::new(status, "cors", message));
        // Without `Access-Control-Request-Method`, the method is that of the preflight itself.
        if self.origin.is_none() || self.method == Method::OPTIONS.as_str() {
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

    /// Returns whether a rule allows the request.
    pub fn is_allowed(&self) -> bool {
        self.rule.is_some()
    }

    /// Replaces the CORS headers of a response with those of the rule. If no rule allows the
    /// request, only removes them.
    ///
    /// A 401 or 403 that no rule allows is left unchanged, so that it does not reveal whether the
    /// bucket exists.
    pub fn apply(self, response: &mut HttpResponse) {
        const VARY: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";

        let is_refusal = matches!(response.status().as_u16(), 401 | 403);
        if is_refusal && !self.is_allowed() {
            return;
        }
        let headers = response.headers_mut();
        headers.retain(|name, _| !name.as_str().starts_with("access-control-"));
        headers.append(header::VARY, HeaderValue::from_static(VARY));
        let Some(rule) = self.rule else {
            return;
        };

        let allowed_origin = if rule.origins.iter().any(|origin| origin == "*") {
            "*".to_owned()
        } else {
            self.origin.unwrap_or_default()
        };
        insert_unless_empty(headers, header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed_origin);
        insert_unless_empty(
            headers,
            header::ACCESS_CONTROL_ALLOW_METHODS,
            rule.methods.join(", "),
        );
        insert_unless_empty(
            headers,
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            self.requested_headers,
        );
        if let Some(names) = rule.exposed {
            insert_unless_empty(
                headers,
                header::ACCESS_CONTROL_EXPOSE_HEADERS,
                names.join(", "),
            );
        }
        if let Some(seconds) = rule.max_age {
            insert_unless_empty(headers, header::ACCESS_CONTROL_MAX_AGE, seconds.to_string());
        }
    }
}

/// Returns the value of a request's header, or `None` if it is absent or not ASCII.
fn header_text(request: &HttpRequest, name: HeaderName) -> Option<&str> {
    request.headers().get(name)?.to_str().ok()
}

/// Returns whether a request has a key, or is presigned with SigV4.
fn has_credentials(request: &HttpRequest) -> bool {
    header_text(request, header::AUTHORIZATION).is_some()
        || request.query_string().contains("&X-Amz-Signature=")
}

/// Returns the name of the bucket that a request is for: that of its site, or the bucket in its
/// host name or in its path. Returns `None` for a path that names an owner.
fn bucket_name_of(service: &Service, request: &HttpRequest) -> Option<String> {
    if let Some(site) = service.sites.find(|| host_name(request.head())) {
        return Some(site.record.name.clone());
    }
    if let Some(bucket) = bucket_in_host(request) {
        return Some(bucket);
    }
    let (owner, bucket, _) = split(request.path())?;
    owner.is_none().then(|| bucket.to_owned())
}

/// Sets a header, unless its value is empty or not valid in HTTP.
fn insert_unless_empty(headers: &mut HeaderMap, name: HeaderName, value: String) {
    if !value.is_empty()
        && let Ok(value) = HeaderValue::try_from(value)
    {
        headers.insert(name, value);
    }
}

fn rule_to_s3(rule: CorsRule) -> dto::CORSRule {
    dto::CORSRule {
        id: rule.id,
        allowed_origins: rule.origins,
        allowed_methods: rule.methods,
        allowed_headers: rule.headers,
        expose_headers: rule.exposed,
        max_age_seconds: rule.max_age,
    }
}

fn rule_from_s3(rule: dto::CORSRule) -> CorsRule {
    CorsRule {
        id: rule.id,
        origins: rule.allowed_origins,
        methods: rule.allowed_methods,
        headers: rule.allowed_headers,
        exposed: rule.expose_headers,
        max_age: rule.max_age_seconds,
    }
}

pub(crate) async fn get_bucket_cors(
    call: &Call,
    input: dto::GetBucketCorsInput,
) -> OperationResult<dto::GetBucketCorsOutput> {
    let Some(CorsRules(rules)) = call.bucket(&input.bucket).await?.config.cors else {
        return Err(ApiError::no_setting(
            "NoSuchCORSConfiguration",
            "CORS rules",
        ));
    };
    Ok(S3Response::new(dto::GetBucketCorsOutput {
        cors_rules: Some(rules.into_iter().map(rule_to_s3).collect()),
    }))
}

pub(crate) async fn put_bucket_cors(
    call: &Call,
    input: dto::PutBucketCorsInput,
) -> OperationResult<dto::PutBucketCorsOutput> {
    let requested = input.cors_configuration.cors_rules;
    let rules = CorsRules(requested.into_iter().map(rule_from_s3).collect());
    rules
        .check()
        .map_err(|reason| api_error!(InvalidRequest, "{reason}"))?;
    call.replace_setting(&input.bucket, "cors", Some(rules), |config| {
        &mut config.cors
    })
    .await
}

pub(crate) async fn delete_bucket_cors(
    call: &Call,
    input: dto::DeleteBucketCorsInput,
) -> OperationResult<dto::DeleteBucketCorsOutput> {
    call.replace_setting(&input.bucket, "cors", None, |config| &mut config.cors)
        .await
}
