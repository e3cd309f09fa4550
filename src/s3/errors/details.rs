//! Adds to an error document the elements that S3 sends with its code, such as the `Key` of
//! `NoSuchKey`. Some clients depend on them.

use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::page::Text;
use http1::HeaderMap;

use crate::request::Request;
use crate::xml::is_forbidden_in_xml;

/// What an error is about. That is what the request's URL names, or else the source of a copy.
#[derive(Clone, Copy)]
pub(crate) struct ErrorSubject<'a> {
    pub(crate) bucket: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    pub(crate) version_id: Option<&'a str>,
}

/// The XML elements that follow the code and the message of an error.
#[derive(Debug, Clone)]
pub(crate) struct ErrorDetails(String);

impl ErrorDetails {
    /// Returns the elements that S3 sends with the error `code`. `headers` are those of the
    /// response.
    pub(crate) fn new(
        request: &Request,
        subject: ErrorSubject<'_>,
        code: &str,
        headers: &HeaderMap,
    ) -> Self {
        let mut details = Self(String::new());
        match code {
            "NoSuchBucket"
            | "BucketNotEmpty"
            | "BucketAlreadyOwnedByYou"
            | "InvalidBucketName"
            | "NoSuchBucketPolicy"
            | "NoSuchCORSConfiguration"
            | "NoSuchLifecycleConfiguration"
            | "NoSuchTagSet" => details.push("BucketName", subject.bucket),
            "NoSuchKey" => details.push("Key", subject.key),
            "NoSuchVersion" => {
                details.push("Key", subject.key);
                details.push("VersionId", subject.version_id);
            }
            "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => {
                details.push("UploadId", request.parameter("uploadId"));
            }
            "InvalidRange" => {
                details.push("RangeRequested", request.header("range"));
                details.push("ActualObjectSize", size_in_content_range(headers));
            }
            "PreconditionFailed" => {
                let condition = ["If-Match", "If-None-Match", "If-Unmodified-Since"]
                    .into_iter()
                    .find(|name| request.header(name).is_some());
                details.push("Condition", condition);
            }
            "MethodNotAllowed" => details.push("Method", Some(request.http.method().as_str())),
            "RequestTimeTooSkewed" => {
                let request_time = request.header("x-amz-date").or(request.header("date"));
                details.push("RequestTime", request_time);
                details.push("ServerTime", Some(&rfc3339(request.service.now())));
            }
            _ => {}
        }
        details
    }

    /// Appends an element, unless its text is absent, or has a control character or another that
    /// XML forbids.
    fn push(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text
            && !text.contains(char::is_control)
            && !text.contains(is_forbidden_in_xml)
        {
            self.0 += &format!("<{name}>{}</{name}>", Text(text));
        }
    }

    /// Inserts the elements into `xml`, which is the document that `s3s` has written for the error.
    pub(crate) fn insert_into(self, xml: &str) -> String {
        // S3 ends the document with the request's id. The errors of `s3s` itself have none.
        let next_tag = if xml.contains("<RequestId>") {
            "<RequestId>"
        } else {
            "</Error>"
        };
        let Self(elements) = self;
        xml.replacen(next_tag, &format!("{elements}{next_tag}"), 1)
    }
}

/// Returns the size of the object from the `Content-Range` header of a 416 response.
fn size_in_content_range(headers: &HeaderMap) -> Option<&str> {
    let content_range = headers.get("content-range")?.to_str().ok()?;
    content_range.strip_prefix("bytes */")
}
