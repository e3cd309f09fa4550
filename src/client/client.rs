//! The HTTP client that calls a node.
//!
//! 1. Connecting and waiting for response headers have timeouts. A body has no overall deadline,
//!    but must not stall for longer than [`IDLE`].
//! 2. This client cannot detect a truncated body, so callers must verify the length and hash of a
//!    download.
//! 3. Redirects are not followed. Nodes send them only for folders, and a streamed upload could not
//!    be sent a second time.
//! 4. The key is sent only to the command's own node, never to the host in a link. An admin key is
//!    sent only after the node has proved its TLS key, and no key is sent over plain HTTP to a
//!    public address: see [`connector`].
//! 5. A change that is answered with 503 has changed nothing, so it is sent again. A change whose
//!    outcome the node does not know (504) is never sent again, because it may still take effect.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use awc::error::SendRequestError;
use awc::http::{Method, StatusCode, header};
use awc::{ClientRequest, ClientResponse, SendClientRequest};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use gossip_cdn_model::grant::Secret;
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_platform::http::{ClientSettings, Connector};
use gossip_cdn_platform::{clock, tls};
use gossip_cdn_schema::access::consequences::{CONFIRM, Unconfirmed};
use gossip_cdn_schema::access::{CallerKind, CallerResponse};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::address::{BlobName, BlobRef, NodeUrl};
use super::connector::{self, ExpectedFingerprint};
use super::consequences::{self, Reviewer};
use super::error::Error;

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the headers of a response may take. A node may ask other nodes first, or wait for a
/// block that is on its way.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a body may stall: twice as long as a node allows.
pub const IDLE: Duration = Duration::from_secs(60);
/// The longest JSON body that is accepted from a node. Ten thousand members or a thousand blobs fit
/// many times.
const JSON_MAX: usize = 64 << 20;
/// How long an idle connection is kept: shorter than a server keeps it, so that no request meets a
/// connection that is just being closed.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The shortest wait before a retry, even if `Retry-After` is 0.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The longest wait that a node may ask for with `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The maximum number of attempts at a change while the node is unavailable. They outlast the
/// election of a new leader.
const CHANGE_ATTEMPTS: usize = 4;

/// An access key of any kind.
#[derive(Debug, Clone)]
pub struct Key {
    pub id: String,
    pub secret: Secret,
    /// Where the key was found, for error messages.
    pub source: String,
}

impl Key {
    /// Parses `ID:SECRET`. Returns `None` if either field is empty or has a control character.
    pub fn parse(text: &str, source: &str) -> Option<Self> {
        let (id, secret) = text.trim().split_once(':')?;
        let is_valid = |field: &str| !field.is_empty() && !field.contains(char::is_control);
        if !is_valid(id) || !is_valid(secret) {
            return None;
        }
        Some(Self {
            id: id.to_owned(),
            secret: Secret::new(secret),
            source: source.to_owned(),
        })
    }

    /// The key as `ID:SECRET`.
    pub fn reveal(&self) -> String {
        format!("{}:{}", self.id, self.secret.reveal())
    }
}

/// A client of one node. Clones share their connections. It belongs to the thread of its actix
/// system.
#[derive(Clone)]
pub struct Client {
    /// Connects to any host. It carries a key only to an `https` URL.
    http: awc::Client,
    /// The node that this client calls.
    pub node: NodeUrl,
    key: Option<Key>,
    channel: Channel,
    /// Passes a confirmation from [`Self::send_with_retries`] to [`Self::write`], through the
    /// caller's closure that builds the request.
    confirmation: Rc<Cell<Option<String>>>,
    /// Why the admin key of a node on this machine is not used.
    #[doc(hidden)]
    pub admin_key_problem: Option<String>,
    /// The query of a shared link, which goes with every read.
    share: Option<String>,
    /// Whether reads accept outdated answers.
    stale: bool,
    /// How long the headers of a response may take.
    pub time_limit: Duration,
    /// Who sees and confirms the consequences of changes. Without one, nothing is confirmed.
    #[doc(hidden)]
    pub reviewer: Option<Rc<dyn Reviewer>>,
}

/// The connections that a client uses for its node.
#[derive(Clone)]
enum Channel {
    /// Plain HTTP or ordinary TLS, as the node's URL says.
    Any,
    /// See [`connector::private`].
    Private(awc::Client),
    /// See [`connector::verified`].
    Verified(awc::Client),
}

impl Client {
    /// Creates a client without a key.
    pub fn new(node: NodeUrl) -> Self {
        let http = build_client(Connector::default(), Some(tls::trusted_here()));
        Self {
            http,
            node,
            key: None,
            channel: Channel::Any,
            admin_key_problem: None,
            share: None,
            stale: false,
            time_limit: RESPONSE_TIMEOUT,
            reviewer: None,
            confirmation: Rc::default(),
        }
    }

    /// Sends an access key, given as `ID:SECRET`, with every request to this client's node.
    pub fn with_access_key(self, key: &str) -> Result<Self, Error> {
        match Key::parse(key, "the program") {
            Some(key) => self.with_key(key),
            None => Err(Error::Usage(
                "an access key must have the form ID:SECRET".into(),
            )),
        }
    }
}

#[doc(hidden)]
impl Client {
    /// Returns a client that sends `key` with every request, over connections that are safe for it.
    ///
    /// An admin key goes only to the node that wrote it. Any other key goes over HTTPS, or over
    /// plain HTTP within a private network.
    pub fn with_key(mut self, key: Key) -> Result<Self, Error> {
        // The id of an admin key contains the fingerprint of its node.
        if let Some(node) = AdminKey::node_of(&key.id) {
            self = self.with_fingerprint(Rc::new(OnceCell::from(node)))?;
        } else if !self.node.is_https() {
            self.channel = Channel::Private(build_client(connector::private(), None));
        }
        Ok(self.sending(key))
    }

    /// Returns a client that connects only to the node whose TLS key has the `expected`
    /// fingerprint.
    pub fn with_fingerprint(self, expected: ExpectedFingerprint) -> Result<Self, Error> {
        let seed = clock::entropy()
            .map_err(|error| Error::Failed(format!("cannot generate a TLS key: {error}")))?;
        let connector = connector::verified(expected, seed);
        Ok(Self {
            channel: Channel::Verified(build_client(connector, None)),
            ..self
        })
    }

    /// Returns a client that sends `key` with every request. The caller must have made sure that
    /// this client's connections are safe for the key.
    pub fn sending(self, key: Key) -> Self {
        Self {
            key: Some(key),
            ..self
        }
    }

    /// Returns the key that this client sends.
    pub fn key(&self) -> Option<&Key> {
        self.key.as_ref()
    }

    /// Returns a client whose reads accept outdated answers if `stale` is true.
    pub fn with_stale_reads(self, stale: bool) -> Self {
        Self { stale, ..self }
    }

    /// Returns a client of `node`. It has this client's key only if `node` is this client's node.
    pub fn at(&self, node: &NodeUrl) -> Self {
        if *node == self.node {
            return self.clone();
        }
        Self {
            node: node.clone(),
            key: None,
            channel: Channel::Any,
            admin_key_problem: None,
            ..self.clone()
        }
    }

    /// Returns whether the node is locked, which means that it requires access keys.
    ///
    /// Call this only after a request has succeeded that a locked node would refuse without a key.
    pub async fn is_locked(&self) -> Result<bool, Error> {
        // That request has succeeded without a key, so the node requires none.
        if self.key.is_none() {
            return Ok(false);
        }
        let caller: CallerResponse = self.json("/-/whoami").await?;
        Ok(caller.kind != CallerKind::Open)
    }

    /// Returns a client for reading `blob`: from the node in its link, or else from this client's
    /// node.
    pub fn for_blob(&self, blob: &BlobRef) -> Self {
        self.at(blob.node.as_ref().unwrap_or(&self.node))
            .sharing(blob)
    }

    /// Returns a client that sends the token of the blob's link with every read, if that is a
    /// shared link.
    pub fn sharing(self, blob: &BlobRef) -> Self {
        Self {
            share: blob.share.clone(),
            ..self
        }
    }

    /// Returns the blob that `name` refers to. For an object key, this asks the node in its link.
    pub async fn resolve(&self, name: &BlobName) -> Result<BlobRef, Error> {
        let (node, path) = match name {
            BlobName::Id(blob) => return Ok(blob.clone()),
            BlobName::Key { node, path } => (node, path),
        };
        let client = self.at(node);
        let request = client.read(path).method(Method::HEAD);
        let response = client.answer(request.send()).await?;

        // The node names the id of the object's blob in a header.
        if let Some(id) = response
            .headers()
            .get("blob")
            .and_then(|id| id.to_str().ok())
        {
            // The query may name a version, or have the token of a shared link.
            let (_, query) = path.split_once('?').unwrap_or_default();
            return format!("{node}/blobs/{id}?{query}")
                .parse()
                .map_err(Error::Failed);
        }

        let status = response.status();
        // A node redirects the path of a folder to the same path with a final slash.
        if status == StatusCode::FOUND {
            return Err(Error::Failed(format!(
                "{node}{path} is not a file; if you mean the folder, add a final slash"
            )));
        }
        if matches!(
            status,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE
        ) {
            // A response to HEAD has no body, so repeat the request as a GET to learn the reason.
            client.success(client.read(path).send()).await?;
        }
        Err(Error::of_status(
            status,
            format!("{node}{path} did not return a file: {status}"),
        ))
    }

    /// Builds a `GET` request with the key. Adds the token of a shared link and the parameter
    /// `stale` to the query, if this client uses them.
    pub fn read(&self, path: &str) -> ClientRequest {
        let mut path = path.to_owned();
        if let Some(share) = &self.share {
            push_parameter(&mut path, share);
        }
        if self.stale {
            push_parameter(&mut path, "stale");
        }
        self.write(Method::GET, &path)
    }

    /// Builds a request with any method, and with the client's access key. It uses the connections
    /// that were chosen as safe for that key.
    pub fn write(&self, method: Method, path: &str) -> ClientRequest {
        let mut request = match &self.channel {
            Channel::Any => self.http.request(method, format!("{}{path}", self.node)),
            Channel::Private(http) => http.request(method, format!("{}{path}", self.node)),
            Channel::Verified(http) => self.verified_request(http, method, path),
        };
        if let Some(confirmation) = self.confirmation.take() {
            request = request.insert_header((CONFIRM, confirmation));
        }
        match &self.key {
            Some(key) => request.no_decompress().bearer_auth(key.reveal()),
            None => request.no_decompress(),
        }
    }

    /// Builds a request for [`Channel::Verified`].
    fn verified_request(&self, http: &awc::Client, method: Method, path: &str) -> ClientRequest {
        // The connector adds its own TLS, so the URL says `http` to keep awc from adding any.
        let url = format!("http://{}{path}", self.node.host_and_port());
        // The headers make the node build its links with the URL that the user has given.
        let mut request = http
            .request(method, url)
            .insert_header((header::HOST, self.node.authority()));
        if self.node.is_https() {
            request = request.insert_header(("x-forwarded-proto", "https"));
        }
        request
    }

    /// Waits for the headers of a response with any status.
    pub async fn answer(&self, sent: SendClientRequest) -> Result<ClientResponse, Error> {
        // awc's own timeout is not used, because it would also cut off a long body.
        match tokio::time::timeout(self.time_limit, sent).await {
            Ok(Ok(response)) => {
                if let Some(reviewer) = &self.reviewer {
                    reviewer.show(&consequences::in_headers(&response));
                }
                Ok(response)
            }
            Ok(Err(error)) => Err(Error::of_send(&self.node, &error)),
            Err(_) => Err(Error::of_send(&self.node, &SendRequestError::Timeout)),
        }
    }

    /// Waits for a successful response. Any other status becomes an error with the node's text.
    pub async fn success(&self, sent: SendClientRequest) -> Result<ClientResponse, Error> {
        let response = self.answer(sent).await?;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(self.refusal(response).await)
        }
    }

    /// Converts an unsuccessful response to an error.
    pub async fn refusal(&self, response: ClientResponse) -> Error {
        let status = response.status();
        if status.is_redirection()
            && let Some(location) = response.headers().get(header::LOCATION)
        {
            let location = printable(&String::from_utf8_lossy(location.as_bytes()));
            return Error::Failed(format!(
                "the request was redirected to {location}; set --node to that server's base URL"
            ));
        }

        let body = collect(response).await.unwrap_or_default();
        // A 504 from the node itself means that the change may still take effect. It is told from a
        // proxy's 504 by its body, a JSON problem document.
        if status == StatusCode::GATEWAY_TIMEOUT && Problem::of(&body).status == Some(504) {
            return Error::Undecided(format!(
                "{} could not confirm the change in time, and it may still take effect; check the \
                 result before you rely on it, and see `gossip-cdn doctor` for the cause",
                self.node
            ));
        }
        Error::of_status(status, self.with_key_hint(status, explain(status, &body)))
    }

    /// If access was denied, extends the error `text` to say which key was sent, or how to give
    /// one.
    fn with_key_hint(&self, status: StatusCode, text: String) -> String {
        match (status, &self.key) {
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, Some(key)) => {
                format!("{text} (the key came from {})", key.source)
            }
            (StatusCode::UNAUTHORIZED, None) => {
                let node = &self.node;
                let hint = format!(
                    "{node} is locked and needs an access key: run `gossip-cdn login {node}`, or \
                     set GOSSIP_CDN_KEY=ID:SECRET and --node"
                );
                match &self.admin_key_problem {
                    Some(problem) => format!("{hint} ({problem})"),
                    None => hint,
                }
            }
            _ => text,
        }
    }

    /// Sends a `GET` request for `path`, and parses the response as JSON.
    pub async fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = self
            .read(path)
            .insert_header((header::ACCEPT, "application/json"));
        let response = self.success(request.send()).await?;
        self.parse(&collect(response).await?)
    }

    /// Sends a request without a body that changes something, and waits for a successful answer.
    /// Tries again while the node is unavailable.
    pub async fn perform(&self, method: Method, path: &str) -> Result<ClientResponse, Error> {
        self.send_with_retries(|| self.write(method.clone(), path).send_body(""))
            .await
    }

    /// Calls `send` to send a request, and waits for a successful response. Sends the request
    /// again, a few times at most, in two cases: after a 503 with a short `Retry-After`, and after
    /// a 409 that lists consequences which the reviewer confirms.
    pub async fn send_with_retries(
        &self,
        send: impl Fn() -> SendClientRequest,
    ) -> Result<ClientResponse, Error> {
        let mut attempt = 1;
        let mut confirmation = None;
        loop {
            // `send` calls `Self::write`, which moves the confirmation into a header. Nothing is
            // awaited in between, so no other request can get it.
            self.confirmation.set(confirmation.clone());
            let response = self.answer(send()).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            if response.status() == StatusCode::CONFLICT && attempt < CHANGE_ATTEMPTS {
                confirmation = Some(self.confirm(response).await?);
                attempt += 1;
                continue;
            }
            let may_retry =
                response.status() == StatusCode::SERVICE_UNAVAILABLE && attempt < CHANGE_ATTEMPTS;
            match retry_delay(&response) {
                Some(delay) if may_retry => tokio::time::sleep(delay).await,
                Some(_) | None => return Err(self.refusal(response).await),
            }
            attempt += 1;
        }
    }

    /// Shows the reviewer the consequences in a response with status 409, and returns the value of
    /// the header that confirms them. Fails if the conflict has another reason, or if the reviewer
    /// does not agree.
    async fn confirm(&self, response: ClientResponse) -> Result<String, Error> {
        let body = collect(response).await.unwrap_or_default();
        // The conflict stands if it has no list of consequences, or if there is nobody to ask.
        let (Some(reviewer), Ok(list)) = (&self.reviewer, self.parse::<Unconfirmed>(&body)) else {
            return Err(Error::Conflict(explain(StatusCode::CONFLICT, &body)));
        };
        let texts = Vec::from_iter(list.consequences.into_iter().map(|it| it.text));
        if reviewer.confirm(&texts) {
            return Ok(list.confirmation);
        }
        let why = "nothing was changed. To accept these consequences, add --yes";
        Err(Error::Conflict(why.to_owned()))
    }

    /// Sends a change as [`Self::perform`] does, and parses the JSON of the response.
    pub async fn change<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> Result<T, Error> {
        self.parse(&collect(self.perform(method, path).await?).await?)
    }

    /// Parses the body of a response as JSON.
    pub fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(body).map_err(|error| {
            let node = &self.node;
            Error::Failed(format!(
                "cannot parse the response from {node} ({error}); is it a Gossip CDN node?"
            ))
        })
    }
}

/// Builds an HTTP client that uses `connector`, follows no redirects, and has no overall timeout.
/// It adds `tls` to the connections for `https` URLs.
fn build_client(connector: Connector, tls: Option<Arc<ClientConfig>>) -> awc::Client {
    let settings = ClientSettings {
        connector,
        tls,
        connect_timeout: CONNECT_TIMEOUT,
        response_timeout: None,
        idle_timeout: KEEP_ALIVE,
        user_agent: Some(concat!("gossip-cdn/", env!("CARGO_PKG_VERSION"))),
        ..ClientSettings::default()
    };
    settings.build()
}

/// Replaces the characters that could move a terminal's cursor, change its colours, or reverse the
/// direction of writing.
pub fn printable(text: &str) -> String {
    text.replace(|c: char| c.is_control() || is_bidi_control(c), "\u{fffd}")
}

/// Returns whether `c` is one of Unicode's marks, embeddings, overrides and isolates for
/// bidirectional text.
fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `path` with a query of the given parameters. Those whose value is `None` are left out.
pub fn with_query(path: &str, query: &[(&str, Option<String>)]) -> String {
    let mut pairs = Vec::new();
    for (name, value) in query {
        if let Some(value) = value {
            pairs.push(format!(
                "{name}={}",
                utf8_percent_encode(value, NON_ALPHANUMERIC)
            ));
        }
    }
    format!("{path}?{}", pairs.join("&"))
}

/// Appends an encoded `parameter` to the query of `path`, or starts a query with it.
fn push_parameter(path: &mut String, parameter: &str) {
    path.push(if path.contains('?') { '&' } else { '?' });
    path.push_str(parameter);
}

/// Returns the next bytes of a body, or `None` at its end. A truncated body may also end with
/// `None`.
pub async fn chunk(response: &mut ClientResponse) -> Result<Option<Bytes>, Error> {
    let why = match tokio::time::timeout(IDLE, response.next()).await {
        Ok(Some(Ok(bytes))) => return Ok(Some(bytes)),
        Ok(None) => return Ok(None),
        Ok(Some(Err(error))) => error.to_string(),
        Err(_) => format!("no data for {} seconds", IDLE.as_secs()),
    };
    Err(Error::Failed(format!(
        "the transfer was interrupted: {why}"
    )))
}

/// Reads a whole body. Fails if it is longer than 64 MiB.
pub async fn collect(mut response: ClientResponse) -> Result<Bytes, Error> {
    let mut body = BytesMut::new();
    while let Some(bytes) = chunk(&mut response).await? {
        if body.len() + bytes.len() > JSON_MAX {
            return Err(Error::Failed(format!(
                "the response is longer than {JSON_MAX} bytes"
            )));
        }
        body.extend_from_slice(&bytes);
    }
    Ok(body.freeze())
}

/// The body of an error (RFC 9457).
#[derive(Default, Deserialize)]
struct Problem {
    status: Option<u16>,
    title: Option<String>,
    detail: Option<String>,
}

impl Problem {
    /// Parses the body of an error. Any other body, such as a proxy's error page, gives empty
    /// fields.
    fn of(body: &[u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }
}

/// Returns the text of the problem in an error's `body`, or the bare status if the body has none.
pub fn explain(status: StatusCode, body: &[u8]) -> String {
    let problem = Problem::of(body);
    match problem.detail.or(problem.title) {
        Some(text) => printable(&text),
        None => format!("the node answered {status}"),
    }
}

/// Returns how long to wait before a retry, if `response` is a 429 or a 503 with `Retry-After`.
/// Returns `None` for an outage that is announced to last longer than [`PAUSE_MAX`].
pub(crate) fn retry_delay(response: &ClientResponse) -> Option<Duration> {
    let is_unavailable = response.status() == StatusCode::SERVICE_UNAVAILABLE;
    if !is_unavailable && response.status() != StatusCode::TOO_MANY_REQUESTS {
        return None;
    }
    let retry_after = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    let delay = Duration::from_secs(retry_after.trim().parse().ok()?);
    if is_unavailable && delay > PAUSE_MAX {
        return None;
    }
    Some(delay.clamp(PAUSE_MIN, PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_problem_speaks_for_itself() {
        let text = |body: &str| explain(StatusCode::NOT_FOUND, body.as_bytes());
        assert_eq!(text(r#"{"title": "t", "detail": "d"}"#), "d");
        assert_eq!(text(r#"{"title": "t"}"#), "t");
        assert_eq!(text("<html>"), "the node answered 404 Not Found");
    }

    #[test]
    fn a_query_has_what_was_given() {
        let query = [
            ("order", Some("name".into())),
            ("limit", None),
            ("name", Some("a b/é&.jpg".into())),
        ];
        assert_eq!(
            with_query("/blobs", &query),
            "/blobs?order=name&name=a%20b%2F%C3%A9%26%2Ejpg"
        );
    }

    #[actix_web::test]
    async fn a_verified_request_names_the_users_url_and_never_claims_to_be_unencrypted() {
        for (node, target, scheme) in [
            ("http://a", "http://a:80/x", None),
            ("https://a", "http://a:443/x", Some("https")),
        ] {
            let request = Client::new(node.parse().unwrap())
                .with_fingerprint(ExpectedFingerprint::default())
                .unwrap()
                .read("/x");
            let [host, claimed] = ["host", "x-forwarded-proto"].map(|name| {
                request
                    .headers()
                    .get(name)
                    .map(|value| value.to_str().unwrap())
            });
            assert_eq!(
                (request.get_uri().to_string().as_str(), host, claimed),
                (target, Some("a"), scheme)
            );
        }
    }

    #[actix_web::test]
    async fn what_is_no_node_is_named() {
        let error = Client::new("http://a:1".parse().unwrap())
            .parse::<CallerResponse>(b"<html>")
            .unwrap_err();
        assert!(error.to_string().contains("is it a Gossip CDN node?"));
        assert_matches!(error, Error::Failed(_));
    }
}
