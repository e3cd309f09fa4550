//! Refuses every S3 parameter that the operation of a request does not understand.
//!
//! `s3s` skips the parameters that it does not know, and takes a request for an unknown operation
//! for a known one. So each operation declares its parameters in [`table`], and this module checks
//! a request against them before anything is changed. Proposal 0053 has the reasons.
//!
//! 1. A header is an S3 parameter if its name starts with `x-amz-`. So is a field of a form.
//! 2. A name in the query is an S3 parameter if S3 has it, or may get it: see [`is_s3_word`].
//! 3. Every element of an XML body is an S3 parameter: see [`elements`].
//! 4. Anything else passes, such as tracing headers and cache busters.

pub(crate) mod elements;
pub(crate) mod table;

use actix_web::http::Method;

use super::buckets::{encryption, owner_id};
use super::errors::{ApiError, api_error};
use super::marks;
use super::request::Request;

/// The beginning of the names of S3's headers.
const AMZ: &str = "x-amz-";
/// Most characters of a client's text that an error message repeats.
const MAX_QUOTED: usize = 100;

/// Where a request may have a parameter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Query,
    /// Only in a header, because `s3s` reads it there.
    Header,
    /// In a header, or in the query of a URL that is presigned with SigV4. The node reads it with
    /// [`Request::header_or_query`].
    HeaderOrQuery,
    /// In a header or in any query. Nothing reads it, because it asks for nothing or for what the
    /// node does anyway.
    Anywhere,
    /// In the XML body. The name is the path below the root element.
    Element,
}

/// A parameter that an operation understands: the node does what it asks for, or fails with an
/// error of its own.
#[derive(Clone, Copy)]
pub(super) struct Parameter {
    place: Place,
    /// The name of a header is in lowercase. If it ends with a hyphen, it stands for all names that
    /// start with it.
    name: &'static str,
    /// The accepted values, if not all are. The empty value asks for nothing, and is always
    /// accepted.
    values: Option<&'static [&'static str]>,
}

/// The parameters of one operation, in groups that operations share.
pub(super) type Parameters = &'static [&'static [Parameter]];

impl Parameter {
    /// Returns whether this parameter is the header with that lowercase name.
    fn is_header_named(&self, name: &str) -> bool {
        if matches!(self.place, Place::Query | Place::Element) {
            return false;
        }
        let is_prefix = self.name.ends_with('-');
        if is_prefix {
            name.starts_with(self.name)
        } else {
            name == self.name
        }
    }

    /// Refuses a value of this parameter that the node does not support.
    fn check_value(&self, value: &str) -> Result<(), ApiError> {
        let is_accepted =
            value.is_empty() || self.values.is_none_or(|values| values.contains(&value));
        if is_accepted {
            return Ok(());
        }
        Err(api_error!(
            NotImplemented,
            "This node does not support {} for {}; nothing was changed.",
            quoted(value),
            self.name
        ))
    }
}

/// Returns the parameters of an operation, followed by those that all operations have. If two have
/// the same name, the first counts.
fn with_common(parameters: Parameters) -> impl Iterator<Item = &'static Parameter> {
    parameters.iter().copied().flatten().chain(table::COMMON)
}

/// Finds the declaration of the header with that lowercase name.
fn find_header(parameters: Parameters, name: &str) -> Option<&'static Parameter> {
    with_common(parameters).find(|parameter| parameter.is_header_named(name))
}

/// Finds the declaration of the query parameter with exactly that name.
fn find_query(parameters: Parameters, name: &str) -> Option<&'static Parameter> {
    with_common(parameters)
        .find(|parameter| parameter.place == Place::Query && parameter.name == name)
}

/// Checks the headers and the query of a request against the parameters of its operation.
pub(super) fn check(request: &Request, parameters: Parameters) -> Result<(), ApiError> {
    check_query(request, parameters)?;

    for (name, value) in request.headers() {
        if !name.as_str().starts_with(AMZ) || value.is_empty() {
            continue;
        }
        let Some(declared) = find_header(parameters, name.as_str()) else {
            return Err(unsupported("header or form field", name.as_str()));
        };
        declared.check_value(&String::from_utf8_lossy(value.as_bytes()))?;
    }

    check_common(request)
}

/// Checks each name in the query. It must be a query parameter or a header that the operation
/// declares in `parameters`, or else a name that means nothing to S3, such as a cache buster.
fn check_query(request: &Request, parameters: Parameters) -> Result<(), ApiError> {
    // Whether the request has a header or a parameter that only S3 clients send. That scans the
    // whole request, so it is computed once.
    let has_s3_marks = marks::has_s3_marks(&request.http);
    for (name, value) in &request.parameters {
        if let Some(declared) = find_query(parameters, name) {
            declared.check_value(value)?;
            continue;
        }

        let lowercase = name.to_ascii_lowercase();
        if let Some(declared) = find_header(parameters, &lowercase) {
            check_header_in_query(request, declared, name, value)?;
        } else if is_s3_word(request, &lowercase, value, has_s3_marks) {
            return Err(unsupported("query parameter", name));
        }
    }
    Ok(())
}

/// Checks a query parameter that has the name of a declared header. SDKs move or copy headers into
/// the query of a presigned URL. The parameter is refused if the node would not act on its value.
fn check_header_in_query(
    request: &Request,
    declared: &Parameter,
    name: &str,
    value: &str,
) -> Result<(), ApiError> {
    let header_name = name.to_ascii_lowercase();
    let header = request.header(&header_name);
    if header == Some(value) {
        return declared.check_value(value);
    }
    if header.is_some() && header_name.starts_with(AMZ) {
        return Err(api_error!(
            InvalidArgument,
            "The header and the query parameter {} have different values.",
            quoted(name)
        ));
    }

    match declared.place {
        Place::Anywhere => declared.check_value(value),
        // `header_or_query` reads the query only if the URL is presigned with SigV4.
        Place::HeaderOrQuery if request.header_or_query(&header_name) == Some(value) => {
            declared.check_value(value)
        }
        Place::HeaderOrQuery => Err(api_error!(
            InvalidArgument,
            "Send {} as a header, or sign the URL with AWS Signature Version 4.",
            quoted(name)
        )),
        Place::Header | Place::Query | Place::Element => Err(api_error!(
            InvalidArgument,
            "Send {} as a header.",
            quoted(name)
        )),
    }
}

/// Guesses whether an undeclared, lowercase query parameter means something to S3, so that it must
/// be refused instead of ignored. S3 gets new parameters every year, so no list is complete.
///
/// An unknown name without a value may select an operation, like `?annotation`. One with a value
/// may be a cache buster, so it counts only in a write, where ignoring it could do harm. In a read,
/// an unknown name counts only if the request evidently comes from an S3 client (`has_s3_marks`),
/// because a link to a public object may have any query.
fn is_s3_word(request: &Request, name: &str, value: &str, has_s3_marks: bool) -> bool {
    // S3 leaves the other names that start with `x-` to its users.
    if name.starts_with("x-") {
        return name.starts_with(AMZ);
    }
    if name.starts_with("response-") || table::has_query_word(name) {
        return true;
    }
    // A very short name, such as `v`, is taken for a cache buster.
    if name.len() <= 2 {
        return false;
    }

    let may_select_operation =
        value.is_empty() && name.starts_with(|letter: char| letter.is_ascii_lowercase());
    if request.http.method().is_safe() {
        return may_select_operation && has_s3_marks;
    }
    let is_word = name
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    is_word || may_select_operation
}

/// Checks the values of the parameters that any operation may have.
fn check_common(request: &Request) -> Result<(), ApiError> {
    // A server that ignores this header takes a range of an object for the whole (RFC 9110 section
    // 14.5).
    if request.http.method() == Method::PUT
        && request.parameter("uploadId").is_none()
        && request.header("content-range").is_some()
    {
        return Err(unsupported("header", "Content-Range"));
    }

    for name in [
        "x-amz-expected-bucket-owner",
        "x-amz-source-expected-bucket-owner",
    ] {
        if let Some(expected_owner) = request.header_or_query(name)
            && expected_owner != owner_id(&request.service)
        {
            return Err(api_error!(
                AccessDenied,
                "The bucket owner does not match the expected owner in the request."
            ));
        }
    }

    // There is only one storage class. It also fulfils a request for reduced redundancy.
    if let Some(class) = request.header_or_query("x-amz-storage-class")
        && !matches!(class, "" | "STANDARD" | "REDUCED_REDUNDANCY")
    {
        return Err(api_error!(
            InvalidStorageClass,
            "The only storage class is STANDARD; nothing was changed."
        ));
    }

    if let Some(algorithm) = request.header_or_query(encryption::HEADER) {
        encryption::check(request, algorithm)?;
    }
    Ok(())
}

/// Returns the error for an unsupported parameter. `kind` says where the request has it.
fn unsupported(kind: &str, name: &str) -> ApiError {
    api_error!(
        NotImplemented,
        "This node does not support the {kind} {} in this request; nothing was changed.",
        quoted(name)
    )
}

/// Shortens and quotes a client's text for an error message.
fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_QUOTED).collect::<String>())
}
