//! A client of another S3 server, for `import` and `backup`. Every request is a presigned URL of
//! Signature Version 4.

use std::collections::BTreeMap;
use std::time::Duration;

use awc::http::{Method, StatusCode};
use awc::{ClientResponse, SendClientRequest};
use bytes::Bytes;
use clap::Args;
use gossip_cdn_platform::clock::Clock;
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_platform::tls;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use roxmltree::{Document, Node};
use url::Url;

use crate::client::{IDLE, collect};
use crate::credentials::Key;
use crate::credentials::environment::variable;
use crate::error::CommandError;
use crate::screen::printable;

/// Holds the key for the other server. The AWS variables may hold one for the node.
const KEY_VARIABLE: &str = "GOSSIP_CDN_REMOTE_KEY";
/// The characters that Signature Version 4 escapes in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
/// For how many seconds a request is valid. That is also how far the clocks may differ.
const VALIDITY: u64 = 900;
/// The pauses between the attempts at a request, in milliseconds. They outlast the election of a
/// leader.
const PAUSES: [u64; 5] = [100, 500, 2000, 4000, 8000];
/// The slowest upload that does not time out, in bytes per second.
const MIN_RATE: u64 = 8 << 10;

/// How to sign for the other server.
#[derive(Debug, Clone, Args)]
pub(crate) struct Region {
    /// The region of the other S3 server. Its key goes into GOSSIP_CDN_REMOTE_KEY, as ID:SECRET
    #[arg(
        long,
        value_name = "NAME",
        default_value = "us-east-1",
        env = "GOSSIP_CDN_REMOTE_REGION"
    )]
    region: String,
}

/// Another S3 server, with the key that signs the requests to it.
pub(crate) struct RemoteServer {
    http: awc::Client,
    /// The URL that the user has given, without a slash at its end.
    pub(crate) url: String,
    pub(crate) key: Key,
    region: String,
}

/// Why an S3 request has failed.
#[derive(Debug)]
pub(crate) struct S3Error {
    /// The status of the response; `None` if the request or the response was incomplete, or if the
    /// error has another cause.
    pub(crate) status: Option<StatusCode>,
    pub(crate) text: String,
}

/// The names and values of query parameters or headers. Names of headers are in lowercase.
pub(crate) type Pairs<'a> = &'a [(&'a str, &'a str)];

impl RemoteServer {
    /// Creates a client for the server at `url`, with the key in `GOSSIP_CDN_REMOTE_KEY`.
    pub(crate) fn new(url: &str, Region { region }: Region) -> Result<Self, CommandError> {
        let Some(url) = Url::parse(url).ok().filter(is_plain_http_url) else {
            return Err(CommandError::Usage(format!(
                "expected a URL with http:// or https://; its key goes into {KEY_VARIABLE}"
            )));
        };
        let Some(key) = variable(KEY_VARIABLE).and_then(|text| Key::parse(&text, KEY_VARIABLE))
        else {
            return Err(CommandError::Usage(format!(
                "set {KEY_VARIABLE} to the key for {url}, as ID:SECRET"
            )));
        };

        let settings = ClientSettings {
            tls: Some(tls::trusted_here()),
            response_timeout: None,
            idle_timeout: Duration::from_secs(2),
            max_connections: 1024,
            ..ClientSettings::default()
        };
        Ok(Self {
            http: settings.build(),
            url: url.as_str().trim_end_matches('/').to_owned(),
            key,
            region,
        })
    }

    /// Signs and sends a request for a path below the server's URL, without retries. Fails unless
    /// the response is a success.
    pub(crate) async fn send(
        &self,
        method: rusty_s3::Method,
        path: &str,
        query: Pairs<'_>,
        headers: Pairs<'_>,
        body: Bytes,
    ) -> Result<ClientResponse, S3Error> {
        let url =
            Url::parse(&format!("{}/{}", self.url, escaped_path(path))).map_err(S3Error::other)?;
        let now = jiff::Timestamp::from_millisecond(Clock::new().now().wall.0.cast_signed())
            .map_err(S3Error::other)?;
        // The signature needs both lists sorted by name.
        let query = sorted_by_name(query);
        let headers = sorted_by_name(headers);
        let signed_url = rusty_s3::signing::sign(
            &now,
            method,
            url,
            &self.key.id,
            self.key.secret.reveal(),
            None,
            &self.region,
            VALIDITY,
            query.iter().copied(),
            headers.iter().copied(),
        );

        let method: Method = method.to_str().parse().map_err(S3Error::other)?;
        let mut request = self
            .http
            .request(method, signed_url.as_str())
            .no_decompress();
        for header in headers {
            request = request.insert_header(header);
        }

        let size = body.len() as u64;
        let sent = if body.is_empty() {
            request.send()
        } else {
            request.send_body(body)
        };
        success(&self.url, size, sent).await
    }

    /// Sends a GET request, retrying after transient errors, and returns the body of the response.
    pub(crate) async fn read(&self, path: &str, query: Pairs<'_>) -> Result<Bytes, S3Error> {
        with_retries(async || {
            let response = self
                .send(rusty_s3::Method::Get, path, query, &[], Bytes::new())
                .await?;
            Ok(collect(response).await?)
        })
        .await
    }
}

/// Returns whether `url` is an HTTP or HTTPS URL without credentials, a query or a fragment.
fn is_plain_http_url(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
        && !url.authority().contains('@')
        && url.query().is_none()
        && url.fragment().is_none()
}

/// Sorts pairs by their names, and keeps only the last value of each name.
fn sorted_by_name(pairs: Pairs<'_>) -> Vec<(&str, &str)> {
    let by_name: BTreeMap<_, _> = pairs.iter().copied().collect();
    by_name.into_iter().collect()
}

impl S3Error {
    /// Creates an error without a status, which counts as transient.
    pub(crate) fn other(why: impl ToString) -> Self {
        Self {
            status: None,
            text: printable(&why.to_string()),
        }
    }

    /// Returns whether the response had one of these HTTP statuses.
    pub(crate) fn has_any_status(&self, statuses: &[u16]) -> bool {
        self.status
            .is_some_and(|status| statuses.contains(&status.as_u16()))
    }

    /// Returns whether the same request may succeed if it is retried.
    pub(crate) fn is_transient(&self) -> bool {
        self.status.is_none() || self.has_any_status(&[408, 429, 500, 502, 503, 504])
    }
}

impl From<CommandError> for S3Error {
    fn from(error: CommandError) -> Self {
        Self::other(error)
    }
}

impl From<S3Error> for CommandError {
    fn from(error: S3Error) -> Self {
        Self::Failed(error.text)
    }
}

/// Waits for the response to a request whose body has `size` bytes, and fails unless it is a
/// success. `server` is the server's name in error messages.
pub(crate) async fn success(
    server: &str,
    size: u64,
    sent: SendClientRequest,
) -> Result<ClientResponse, S3Error> {
    let time_limit = IDLE + Duration::from_secs(size / MIN_RATE);
    let response = tokio::time::timeout(time_limit, sent)
        .await
        .map_err(|_| S3Error::other(format!("{server} does not answer")))?
        .map_err(|error| S3Error::other(format!("the request to {server} has failed: {error}")))?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = collect(response).await.unwrap_or_default();
    Err(parse_error(server, status, &body))
}

/// Converts an unsuccessful response into an error, with the message in its XML `body` if there is
/// one.
fn parse_error(server: &str, status: StatusCode, body: &[u8]) -> S3Error {
    let document = parse_xml(body).ok();
    let field = |name| text_of(document.as_ref()?.root_element(), name);

    let mut text = format!("{server} answered {status}");
    if let Some(message) = field("Message") {
        text += &format!(": {message}");
    }
    // S3 answers 400 if the body of the request was cut off or too slow. That is worth a retry, so
    // the error gets no status.
    let was_interrupted = matches!(field("Code"), Some("RequestTimeout" | "IncompleteBody"));
    S3Error {
        status: if was_interrupted { None } else { Some(status) },
        text: printable(&text),
    }
}

/// Calls `attempt` until it succeeds or fails permanently, pausing longer after each transient
/// error. Returns the last error once all [`PAUSES`] are used up.
pub(crate) async fn with_retries<T>(
    attempt: impl AsyncFn() -> Result<T, S3Error>,
) -> Result<T, S3Error> {
    for pause in PAUSES {
        match Box::pin(attempt()).await {
            Err(error) if error.is_transient() => {
                tokio::time::sleep(Duration::from_millis(pause)).await
            }
            result => return result,
        }
    }
    Box::pin(attempt()).await
}

pub(crate) fn escaped_path(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED).to_string()
}

pub(crate) fn header<'a>(response: &'a ClientResponse, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Parses the body of a response as XML.
pub(crate) fn parse_xml(body: &[u8]) -> Result<Document<'_>, S3Error> {
    let document = str::from_utf8(body)
        .ok()
        .and_then(|text| Document::parse(text).ok());
    document.ok_or_else(|| {
        S3Error::other(
            "the response is not XML; is that the URL of an S3 API, and not of its console?",
        )
    })
}

/// Returns the children of `element` that have this name, ignoring case.
pub(crate) fn children<'a, 'input>(
    element: Node<'a, 'input>,
    name: &str,
) -> impl Iterator<Item = Node<'a, 'input>> {
    element
        .children()
        .filter(move |child| child.tag_name().name().eq_ignore_ascii_case(name))
}

/// Returns the text of the first child of `element` that has this name. Returns `None` if there is
/// no such child, or if it is empty.
pub(crate) fn text_of<'a>(element: Node<'a, '_>, name: &str) -> Option<&'a str> {
    children(element, name).next()?.text()
}

/// Returns `cursor`, which was read from the listing `page`, if a further page follows. Returns
/// `None` after the last page. Fails if the page does not say which it is, or has no cursor
/// although it is not the last, so that a part of a list is never taken for the whole.
pub(crate) fn next_page<T>(page: Node<'_, '_>, cursor: Option<T>) -> Result<Option<T>, S3Error> {
    match text_of(page, "IsTruncated") {
        Some("false") => Ok(None),
        Some("true") if cursor.is_some() => Ok(cursor),
        _ => Err(S3Error::other(
            "a listing of the other server may be incomplete, and does not say where it continues",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_ends_only_with_a_page_that_says_so() {
        let next = |content: &str, cursor: Option<&'static str>| {
            let text = format!("<ListBucketResult>{content}</ListBucketResult>");
            let page = Document::parse(&text).unwrap();
            next_page(page.root_element(), cursor).ok()
        };
        let last = "<IsTruncated>false</IsTruncated>";
        let truncated = "<IsTruncated>true</IsTruncated>";

        assert_eq!(next(last, None), Some(None));
        assert_eq!(next(last, Some("a")), Some(None));
        assert_eq!(next(truncated, Some("a")), Some(Some("a")));
        assert_eq!(next(truncated, None), None);
        assert_eq!(next("", None), None);
    }
}
