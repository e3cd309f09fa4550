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
    fn is_header_named(&self, name: &str) -> bool {
        match self.place {
            Place::Query | Place::Element => false,
            Place::Header | Place::HeaderOrQuery | Place::Anywhere => {
                name == self.name || self.name.ends_with('-') && name.starts_with(self.name)
            }
        }
    }

    fn check_value(&self, value: &str) -> Result<(), ApiError> {
        match self.values {
            Some(values) if !value.is_empty() && !values.contains(&value) => Err(api_error!(
                NotImplemented,
                "This node does not support {} for {}; nothing was changed.",
                quoted(value),
                self.name
            )),
            _ => Ok(()),
        }
    }
}

/// The parameters of an operation, followed by those of all operations. The first one with a name
/// counts.
fn all(parameters: Parameters) -> impl Iterator<Item = &'static Parameter> {
    parameters.iter().copied().flatten().chain(table::COMMON)
}

/// Checks the headers and the query of a request against the parameters of its operation.
pub(super) fn check(request: &Request, parameters: Parameters) -> Result<(), ApiError> {
    // This reads the whole request, so it must not be repeated for each parameter.
    let has_s3_marks = marks::has_s3_marks(&request.http);
    for (name, value) in &request.parameters {
        check_query(request, parameters, name, value, has_s3_marks)?;
    }
    for (name, value) in request
        .headers()
        .iter()
        .filter(|(name, value)| name.as_str().starts_with(AMZ) && !value.is_empty())
    {
        let declared = all(parameters).find(|parameter| parameter.is_header_named(name.as_str()));
        let declared =
            declared.ok_or_else(|| unsupported("header or form field", name.as_str()))?;
        declared.check_value(&String::from_utf8_lossy(value.as_bytes()))?;
    }
    check_common(request)
}

fn check_query(
    request: &Request,
    parameters: Parameters,
    name: &str,
    value: &str,
    has_s3_marks: bool,
) -> Result<(), ApiError> {
    if let Some(declared) =
        all(parameters).find(|parameter| parameter.place == Place::Query && parameter.name == name)
    {
        return declared.check_value(value);
    }
    let lowercase = name.to_ascii_lowercase();
    let Some(declared) = all(parameters).find(|parameter| parameter.is_header_named(&lowercase))
    else {
        return if is_s3_word(request, &lowercase, value, has_s3_marks) {
            Err(unsupported("query parameter", name))
        } else {
            Ok(())
        };
    };
    // SDKs move or copy headers into the query of a presigned URL.
    let header = request.header(&lowercase);
    if lowercase.starts_with(AMZ) && header.is_some_and(|header| header != value) {
        return Err(api_error!(
            InvalidArgument,
            "The header and the query parameter {} have different values.",
            quoted(name)
        ));
    }
    let is_read = declared.place == Place::HeaderOrQuery
        && request.header_or_query(&lowercase) == Some(value);
    if is_read || header == Some(value) || declared.place == Place::Anywhere {
        declared.check_value(value)
    } else if declared.place == Place::HeaderOrQuery {
        Err(api_error!(
            InvalidArgument,
            "Send {} as a header, or sign the URL with AWS Signature Version 4.",
            quoted(name)
        ))
    } else {
        Err(api_error!(
            InvalidArgument,
            "Send {} as a header.",
            quoted(name)
        ))
    }
}

/// Whether a name in the query, in lowercase, belongs to S3.
///
/// S3 gets new names every year, and they look like those that it has: words of letters and
/// hyphens. A word without a value selects an operation, like `?annotation`. A word with a value
/// may also be a cache buster, so it counts only in a write, where ignoring it could do harm. A
/// plain link to a public object may have any query that S3 has not taken.
fn is_s3_word(request: &Request, name: &str, value: &str, has_s3_marks: bool) -> bool {
    // S3 leaves the other names that start with `x-` to its users.
    if name.starts_with("x-") {
        return name.starts_with(AMZ);
    }
    if name.starts_with("response-") || table::has_query_word(name) {
        return true;
    }
    let is_word = name.len() > 2
        && name
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    let is_selector = value.is_empty()
        && name.len() > 2
        && name.starts_with(|letter: char| letter.is_ascii_lowercase());
    if request.http.method().is_safe() {
        is_selector && has_s3_marks
    } else {
        is_word || is_selector
    }
}

/// Checks the parameters that any operation may have.
fn check_common(request: &Request) -> Result<(), ApiError> {
    // A server that ignores this header takes a part of an object for the whole (RFC 9110 section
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
        if request
            .header_or_query(name)
            .is_some_and(|owner| owner != owner_id(&request.service))
        {
            return Err(api_error!(
                AccessDenied,
                "The bucket owner does not match the expected owner in the request."
            ));
        }
    }
    // The one class that there is keeps at least as many copies as reduced redundancy promises.
    if request
        .header_or_query("x-amz-storage-class")
        .is_some_and(|class| !["", "STANDARD", "REDUCED_REDUNDANCY"].contains(&class))
    {
        return Err(api_error!(
            InvalidStorageClass,
            "The only storage class is STANDARD; nothing was changed."
        ));
    }
    request
        .header_or_query(encryption::HEADER)
        .map_or(Ok(()), |algorithm| encryption::check(request, algorithm))
}

fn unsupported(kind: &str, name: &str) -> ApiError {
    api_error!(
        NotImplemented,
        "This node does not support the {kind} {} in this request; nothing was changed.",
        quoted(name)
    )
}

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_QUOTED).collect::<String>())
}
