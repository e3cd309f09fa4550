//! A client of another S3 server, for `import` and `backup`. Every request is a presigned URL of
//! Signature Version 4.

use std::collections::BTreeMap;
use std::time::Duration;

use awc::http::{Method, StatusCode};
use awc::{ClientResponse, Connector, SendClientRequest};
use bytes::Bytes;
use clap::Args;
use gossip_cdn_platform::clock::Clock;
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
/// What Signature Version 4 escapes in a path.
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
/// The least rate of a body, in bytes a second.
const LEAST_RATE: u64 = 8 << 10;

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
    /// `None` if there was no complete response.
    pub(crate) status: Option<StatusCode>,
    pub(crate) text: String,
}

/// The names and values of query parameters or headers. Names of headers are in lowercase.
pub(crate) type Pairs<'a> = &'a [(&'a str, &'a str)];

impl RemoteServer {
    pub(crate) fn new(url: &str, Region { region }: Region) -> Result<Self, CommandError> {
        let is_plain = |url: &Url| {
            ["http", "https"].contains(&url.scheme())
                && !url.authority().contains('@')
                && url.query().or(url.fragment()).is_none()
        };
        let url = Url::parse(url).ok().filter(is_plain);
        let url = url.ok_or_else(|| {
            CommandError::Usage(format!(
                "expected a URL with http:// or https://; its key goes into {KEY_VARIABLE}"
            ))
        })?;
        let key = variable(KEY_VARIABLE).and_then(|text| Key::parse(&text, KEY_VARIABLE));
        let key = key.ok_or_else(|| {
            CommandError::Usage(format!(
                "set {KEY_VARIABLE} to the key for {url}, as ID:SECRET"
            ))
        })?;
        let connector = Connector::new()
            .rustls_0_23(tls::trusted_here())
            .conn_keep_alive(Duration::from_secs(2))
            .limit(1024);
        let http = awc::Client::builder()
            .connector(connector)
            .disable_timeout()
            .disable_redirects()
            .finish();
        Ok(Self {
            http,
            url: url.as_str().trim_end_matches('/').to_owned(),
            key,
            region,
        })
    }

    /// Sends a request for a path below the server's URL, once. Any response but a success is an
    /// error.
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
        let [query, headers] = [query, headers]
            .map(|pairs| Vec::from_iter(BTreeMap::from_iter(pairs.iter().copied())));
        let Key { id, secret, .. } = &self.key;
        let signed = rusty_s3::signing::sign(
            &now,
            method,
            url,
            id,
            secret.reveal(),
            None,
            &self.region,
            VALIDITY,
            query.iter().copied(),
            headers.iter().copied(),
        );
        let request = self
            .http
            .request(
                method.to_str().parse::<Method>().map_err(S3Error::other)?,
                signed.as_str(),
            )
            .no_decompress();
        let request = headers
            .into_iter()
            .fold(request, awc::ClientRequest::insert_header);
        success(
            &self.url,
            body.len() as u64,
            if body.is_empty() {
                request.send()
            } else {
                request.send_body(body)
            },
        )
        .await
    }

    /// The body of a `GET`, after as many attempts as it takes.
    pub(crate) async fn read(&self, path: &str, query: Pairs<'_>) -> Result<Bytes, S3Error> {
        with_retries(async || {
            Ok(collect(
                self.send(rusty_s3::Method::Get, path, query, &[], Bytes::new())
                    .await?,
            )
            .await?)
        })
        .await
    }
}

impl S3Error {
    /// An error that has no status.
    pub(crate) fn other(why: impl ToString) -> Self {
        Self {
            status: None,
            text: printable(&why.to_string()),
        }
    }

    pub(crate) fn is_any(&self, statuses: &[u16]) -> bool {
        self.status
            .is_some_and(|status| statuses.contains(&status.as_u16()))
    }

    /// Whether the same request may succeed in a moment.
    pub(crate) fn may_pass(&self) -> bool {
        self.status.is_none() || self.is_any(&[408, 429, 500, 502, 503, 504])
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

/// Waits for a successful response to a request with a body of that size.
pub(crate) async fn success(
    server: &str,
    size: u64,
    sent: SendClientRequest,
) -> Result<ClientResponse, S3Error> {
    let answer = tokio::time::timeout(IDLE + Duration::from_secs(size / LEAST_RATE), sent).await;
    let response = answer.map_err(|_| S3Error::other(format!("{server} does not answer")))?;
    let response = response
        .map_err(|error| S3Error::other(format!("the request to {server} has failed: {error}")))?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = collect(response).await.unwrap_or_default();
    let document = parse_xml(&body).ok();
    let [code, message] =
        ["Code", "Message"].map(|name| text_of(document.as_ref()?.root_element(), name));
    let text = printable(&format!(
        "{server} answered {status}{}",
        message
            .map(|message| format!(": {message}"))
            .unwrap_or_default()
    ));
    // S3 answers 400 to a body that was cut or slow.
    Err(S3Error {
        status: Some(status).filter(|_| !matches!(code, Some("RequestTimeout" | "IncompleteBody"))),
        text,
    })
}

/// Repeats a request while its error may pass.
pub(crate) async fn with_retries<T>(
    attempt: impl AsyncFn() -> Result<T, S3Error>,
) -> Result<T, S3Error> {
    let mut pauses = PAUSES.into_iter();
    loop {
        match (Box::pin(attempt()).await, pauses.next()) {
            (Err(error), Some(pause)) if error.may_pass() => {
                tokio::time::sleep(Duration::from_millis(pause)).await
            }
            (result, _) => return result,
        }
    }
}

pub(crate) fn escaped_path(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED).to_string()
}

pub(crate) fn header<'a>(response: &'a ClientResponse, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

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

/// The children of an element that have that name.
pub(crate) fn children<'a, 'input>(
    element: Node<'a, 'input>,
    name: &str,
) -> impl Iterator<Item = Node<'a, 'input>> {
    element
        .children()
        .filter(move |child| child.tag_name().name().eq_ignore_ascii_case(name))
}

/// The text of the first of them, unless it is empty.
pub(crate) fn text_of<'a>(element: Node<'a, '_>, name: &str) -> Option<&'a str> {
    children(element, name).next()?.text()
}
