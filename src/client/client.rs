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
//! 5. A change that is answered with 503 has changed nothing, so it is sent again. One whose
//!    outcome the node does not know (504) is never sent again, because it may still take effect.

use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use actix_rt::net::ActixStream;
use actix_service::Service;
use actix_tls::connect::{ConnectError, ConnectInfo, Connection};
use awc::error::SendRequestError;
use awc::http::{Method, StatusCode, Uri, header};
use awc::{ClientRequest, ClientResponse, Connector, SendClientRequest};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use gossip_cdn_model::grant::Secret;
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_platform::{clock, tls};
use gossip_cdn_schema::access::{CallerKind, CallerResponse};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::address::{BlobName, BlobRef, NodeUrl};
use super::connector::{self, Pin};
use super::error::Error;

/// How long connecting may take.
const CONNECT: Duration = Duration::from_secs(5);
/// How long the head of an answer may take. A node may ask others first, or wait for a payload that
/// is on its way.
const HEAD: Duration = Duration::from_secs(60);
/// How long a body may stand still: twice what a node allows itself.
pub const IDLE: Duration = Duration::from_secs(60);
/// Longest JSON accepted from a node: ten thousand members or a thousand blobs fit many times.
const JSON_MAX: usize = 64 << 20;
/// How long an idle connection is kept: shorter than a server keeps it, so that no request meets a
/// connection that is just being closed.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Longest wait that a node may ask for with `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Most attempts at a change while the node is unavailable. They outlast the election of a new
/// coordinator.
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
    /// Parses `ID:SECRET`.
    pub fn parse(text: &str, source: &str) -> Option<Self> {
        let (id, secret) = text.trim().split_once(':')?;
        let is_valid = |part: &str| !part.is_empty() && !part.contains(char::is_control);
        (is_valid(id) && is_valid(secret)).then(|| Self {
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
    /// Why the admin key of a node on this machine is not used.
    #[doc(hidden)]
    pub admin_key_problem: Option<String>,
    /// The query of a shared link, which goes with every read.
    share: Option<String>,
    stale: bool,
    /// How long the head of an answer may take.
    pub time_limit: Duration,
}

/// The connections that a client uses for its node.
#[derive(Clone)]
enum Channel {
    /// Those that the node's URL asks for.
    Any,
    /// See [`connector::private`].
    Private(awc::Client),
    /// See [`connector::pinned`].
    Pinned(awc::Client),
}

impl Client {
    /// A client without a key.
    pub fn new(node: NodeUrl) -> Self {
        let http = built(Connector::new().rustls_0_23(tls::trusted_here()));
        Self {
            http,
            node,
            key: None,
            channel: Channel::Any,
            admin_key_problem: None,
            share: None,
            stale: false,
            time_limit: HEAD,
        }
    }

    /// Sends an access key, given as `ID:SECRET`, with every request to this client's node.
    pub fn with_access_key(self, key: &str) -> Result<Self, Error> {
        self.with_key(
            Key::parse(key, "the program")
                .ok_or_else(|| Error::Usage("an access key must have the form ID:SECRET".into()))?,
        )
    }
}

#[doc(hidden)]
impl Client {
    /// Sends the key with every request, over connections that are safe for it.
    pub fn with_key(self, key: Key) -> Result<Self, Error> {
        let client = match AdminKey::node_of(&key.id) {
            Some(node) => self.pinned(Rc::new(node.into()))?,
            None if self.node.is_https() => self,
            None => Self {
                channel: Channel::Private(built(Connector::new().connector(connector::private()))),
                ..self
            },
        };
        Ok(client.sending(key))
    }

    /// Connects only to the node that proves the pinned TLS key.
    pub fn pinned(self, pin: Pin) -> Result<Self, Error> {
        let seed = clock::entropy()
            .map_err(|error| Error::Failed(format!("cannot generate a TLS key: {error}")))?;
        Ok(Self {
            channel: Channel::Pinned(built(
                Connector::new().connector(connector::pinned(pin, seed)),
            )),
            ..self
        })
    }

    /// Sends the key with every request. The caller has made sure that this client's connections
    /// are safe for it.
    pub fn sending(self, key: Key) -> Self {
        Self {
            key: Some(key),
            ..self
        }
    }

    /// The key that it sends.
    pub fn key(&self) -> Option<&Key> {
        self.key.as_ref()
    }

    /// The same client, whose reads accept outdated answers or not.
    pub fn reading(self, stale: bool) -> Self {
        Self { stale, ..self }
    }

    /// A client of that node. If it is another one, it gets no key.
    pub fn at(&self, node: &NodeUrl) -> Self {
        match *node == self.node {
            true => self.clone(),
            false => Self {
                node: node.clone(),
                key: None,
                channel: Channel::Any,
                admin_key_problem: None,
                ..self.clone()
            },
        }
    }

    /// Whether the node is locked. Call it after a request has succeeded for which a locked node
    /// requires a key.
    pub async fn is_locked(&self) -> Result<bool, Error> {
        Ok(self.key.is_some()
            && self.json::<CallerResponse>("/-/whoami").await?.kind != CallerKind::Open)
    }

    /// A client that reads the blob: at the node in its link, or else at this client's.
    pub fn of(&self, blob: &BlobRef) -> Self {
        self.at(blob.node.as_ref().unwrap_or(&self.node))
            .sharing(blob)
    }

    /// The same client with the query of the blob's link, if that is a shared one.
    pub fn sharing(self, blob: &BlobRef) -> Self {
        Self {
            share: blob.share.clone(),
            ..self
        }
    }

    /// Finds the blob of that name. For a key, asks the node in its link.
    pub async fn resolve(&self, name: &BlobName) -> Result<BlobRef, Error> {
        let (node, path) = match name {
            BlobName::Id(blob) => return Ok(blob.clone()),
            BlobName::Key { node, path } => (node, path),
        };
        let client = self.at(node);
        let answer = client
            .answer(client.read(path).method(Method::HEAD).send())
            .await?;
        let Some(id) = answer.headers().get("blob").and_then(|id| id.to_str().ok()) else {
            if matches!(
                answer.status(),
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE
            ) {
                // Only the response to a GET says why.
                client.success(client.read(path).send()).await?;
            }
            return Err(Error::of_status(
                answer.status(),
                format!("{node}{path} did not return a file: {}", answer.status()),
            ));
        };
        format!(
            "{node}/blobs/{id}?{}",
            path.split_once('?').map_or("", |(_, query)| query)
        )
        .parse()
        .map_err(Error::Failed)
    }

    /// A request that reads, with the key and the token of a shared link.
    pub fn read(&self, path: &str) -> ClientRequest {
        let parameters = self
            .share
            .as_deref()
            .into_iter()
            .chain(self.stale.then_some("stale"));
        let add = |path: String, parameter| {
            format!(
                "{path}{}{parameter}",
                if path.contains('?') { '&' } else { '?' }
            )
        };
        self.write(Method::GET, &parameters.fold(path.to_owned(), add))
    }

    /// A request with the key.
    pub fn write(&self, method: Method, path: &str) -> ClientRequest {
        let request = match &self.channel {
            Channel::Any => self.http.request(method, format!("{}{path}", self.node)),
            Channel::Private(http) => http.request(method, format!("{}{path}", self.node)),
            // The connector adds its own TLS, so awc must not. The headers make the node build
            // links with the user's URL.
            Channel::Pinned(http) => {
                let request = http.request(
                    method,
                    format!("http://{}{path}", self.node.host_and_port()),
                );
                let request = request.insert_header((header::HOST, self.node.authority()));
                if self.node.is_https() {
                    request.insert_header(("x-forwarded-proto", "https"))
                } else {
                    request
                }
            }
        };
        match &self.key {
            Some(key) => request.no_decompress().bearer_auth(key.reveal()),
            None => request.no_decompress(),
        }
    }

    /// Waits for an answer of any status.
    pub async fn answer(&self, sent: SendClientRequest) -> Result<ClientResponse, Error> {
        // The request's own timeout would cut a body that takes longer.
        let answer = tokio::time::timeout(self.time_limit, sent)
            .await
            .unwrap_or(Err(SendRequestError::Timeout));
        answer.map_err(|error| Error::of_send(&self.node, &error))
    }

    /// Waits for a successful answer. Any other becomes a fault with the node's text.
    pub async fn success(&self, sent: SendClientRequest) -> Result<ClientResponse, Error> {
        let response = self.answer(sent).await?;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(self.refusal(response).await)
        }
    }

    /// The fault that an unsuccessful answer means.
    pub async fn refusal(&self, response: ClientResponse) -> Error {
        let status = response.status();
        if let Some(elsewhere) = response
            .headers()
            .get(header::LOCATION)
            .filter(|_| status.is_redirection())
        {
            let elsewhere = printable(&String::from_utf8_lossy(elsewhere.as_bytes()));
            return Error::Failed(format!(
                "the request was redirected to {elsewhere}; set --node to that server's base URL"
            ));
        }
        let body = collect(response).await.unwrap_or_default();
        // A proxy also answers reads with 504, but not with a problem in JSON.
        if status == StatusCode::GATEWAY_TIMEOUT && Problem::of(&body).status == Some(504) {
            return Error::Undecided(format!(
                "{} could not confirm the change in time, and it may still take effect; check the \
                 result before you rely on it, and see `gossip-cdn doctor` for the cause",
                self.node
            ));
        }
        self.error_of(status, explain(status, &body))
    }

    /// If access was denied, adds which key was sent, or how to give one.
    fn error_of(&self, status: StatusCode, text: String) -> Error {
        let Self {
            node,
            key,
            admin_key_problem,
            ..
        } = self;
        let text = match (status, key) {
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, Some(key)) => {
                format!("{text} (the key came from {})", key.source)
            }
            (StatusCode::UNAUTHORIZED, None) => format!(
                "{node} is locked and needs an access key: run `gossip-cdn login {node}`, or set \
                 GOSSIP_CDN_KEY=ID:SECRET and --node{}",
                admin_key_problem
                    .as_ref()
                    .map(|problem| format!(" ({problem})"))
                    .unwrap_or_default()
            ),
            _ => text,
        };
        Error::of_status(status, text)
    }

    /// Gets a path as JSON.
    pub async fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = self
            .read(path)
            .insert_header((header::ACCEPT, "application/json"));
        self.parse(&collect(self.success(request.send()).await?).await?)
    }

    /// Sends a request without a body that changes something, and waits for a successful answer.
    /// Tries again while the node is unavailable.
    pub async fn perform(&self, method: Method, path: &str) -> Result<ClientResponse, Error> {
        self.persist(|| self.write(method.clone(), path).send_body(""))
            .await
    }

    /// The same for any request, which `send` makes for each attempt.
    pub async fn persist(
        &self,
        send: impl Fn() -> SendClientRequest,
    ) -> Result<ClientResponse, Error> {
        let mut attempts = 1..CHANGE_ATTEMPTS;
        loop {
            let response = self.answer(send()).await?;
            match busy(&response).filter(|_| {
                response.status() == StatusCode::SERVICE_UNAVAILABLE && attempts.next().is_some()
            }) {
                Some(pause) => tokio::time::sleep(pause).await,
                None if response.status().is_success() => return Ok(response),
                None => return Err(self.refusal(response).await),
            }
        }
    }

    /// Like [`Self::perform`], and returns the JSON of the response.
    pub async fn change<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> Result<T, Error> {
        self.parse(&collect(self.perform(method, path).await?).await?)
    }

    /// Reads the body of an answer as JSON.
    pub fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(body).map_err(|error| {
            let node = &self.node;
            Error::Failed(format!(
                "cannot parse the response from {node} ({error}); is it a Gossip CDN node?"
            ))
        })
    }
}

fn built<S, T>(connector: Connector<S>) -> awc::Client
where
    S: Service<ConnectInfo<Uri>, Response = Connection<Uri, T>, Error = ConnectError>
        + Clone
        + 'static,
    T: ActixStream + Debug + 'static,
{
    awc::Client::builder()
        .connector(connector.timeout(CONNECT).conn_keep_alive(KEEP_ALIVE))
        .disable_timeout()
        .disable_redirects()
        .add_default_header((
            header::USER_AGENT,
            concat!("gossip-cdn/", env!("CARGO_PKG_VERSION")),
        ))
        .finish()
}

/// Replaces characters that could move a cursor, colour a terminal or change the direction of
/// writing.
pub fn printable(text: &str) -> String {
    let harmful = |c: char| {
        c.is_control()
            || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.chars()
        .map(|c| {
            if harmful(c) {
                char::REPLACEMENT_CHARACTER
            } else {
                c
            }
        })
        .collect()
}

/// A path with a query of the values that are not `None`.
pub fn with_query(path: &str, query: &[(&str, Option<String>)]) -> String {
    let given = query
        .iter()
        .filter_map(|(name, value)| Some((name, value.as_ref()?)));
    let pairs: Vec<String> = given
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)))
        .collect();
    format!("{path}?{}", pairs.join("&"))
}

/// The next bytes of a body; `None` at its end, which may come too early.
pub async fn chunk(response: &mut ClientResponse) -> Result<Option<Bytes>, Error> {
    let interrupted = |why: String| Error::Failed(format!("the transfer was interrupted: {why}"));
    match tokio::time::timeout(IDLE, response.next()).await {
        Ok(bytes) => bytes
            .transpose()
            .map_err(|error| interrupted(error.to_string())),
        Err(_) => Err(interrupted(format!(
            "no data for {} seconds",
            IDLE.as_secs()
        ))),
    }
}

/// A whole body, 64 MiB bytes at most.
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
    /// A proxy's error page, or any other body, has none of the fields.
    fn of(body: &[u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }
}

/// The text of the problem in the body, or the bare status if there is none.
pub fn explain(status: StatusCode, body: &[u8]) -> String {
    let Problem { detail, title, .. } = Problem::of(body);
    detail.or(title).map_or_else(
        || format!("the node answered {status}"),
        |text| printable(&text),
    )
}

/// How long a busy node asks us to wait, if this answer says so. An outage of more than 30 s is not
/// worth the wait.
pub fn busy(response: &ClientResponse) -> Option<Duration> {
    if !matches!(
        response.status(),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
    ) {
        return None;
    }
    let seconds: u64 = response
        .headers()
        .get(header::RETRY_AFTER)?
        .to_str()
        .ok()?
        .trim()
        .parse()
        .ok()?;
    if response.status() == StatusCode::SERVICE_UNAVAILABLE && seconds > PAUSE_MAX.as_secs() {
        return None;
    }
    Some(Duration::from_secs(seconds).clamp(Duration::from_millis(200), PAUSE_MAX))
}

#[cfg(test)]
mod tests {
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
    async fn a_pinned_request_names_the_users_url_and_never_claims_to_be_unencrypted() {
        for (node, target, scheme) in [
            ("http://a", "http://a:80/x", None),
            ("https://a", "http://a:443/x", Some("https")),
        ] {
            let request = Client::new(node.parse().unwrap())
                .pinned(Pin::default())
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
        assert!(matches!(error, Error::Failed(_)));
    }
}
