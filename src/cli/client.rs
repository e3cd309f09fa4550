//! The HTTP client that the commands use to call a node.
//!
//! 1. Connecting and waiting for response headers have timeouts. A body has no overall deadline, but must not stall for
//!    longer than [`IDLE`].
//! 2. This client cannot detect a truncated body, so callers must verify the length and hash of a download.
//! 3. Redirects are not followed. Nodes send them only for folders, and a streamed upload could not be sent a second
//!    time.
//! 4. The token is sent only to the node given by `--node`, never to another host.

use std::path::Path;
use std::time::Duration;

use awc::error::SendRequestError;
use awc::http::{Method, StatusCode, header};
use awc::{ClientRequest, ClientResponse, SendClientRequest};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use gossip_cdn_server::admin_token::AdminToken;
use gossip_cdn_server::tls;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::address::{BlobName, BlobRef, NodeUrl};
use super::error::CommandError;
use super::screen::printable;

/// How long connecting may take.
const CONNECT: Duration = Duration::from_secs(5);
/// How long the head of an answer may take. A node may ask others first, or wait for a payload that is on its way.
const HEAD: Duration = Duration::from_secs(60);
/// How long a body may stand still: twice what a node allows itself.
pub(crate) const IDLE: Duration = Duration::from_secs(60);
/// Longest JSON accepted from a node: ten thousand members or a thousand blobs fit many times.
const JSON_MAX: usize = 64 << 20;
/// How long an idle connection is kept: shorter than a server keeps it, so that no request meets a connection that is
/// just being closed.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Longest wait that a node may ask for with `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A client of one node; it belongs to the thread of its actix system.
#[derive(Clone)]
pub(crate) struct Client {
    http: awc::Client,
    pub(crate) node: NodeUrl,
    token: Option<String>,
    /// The query of a shared link, which goes with every read.
    share: Option<String>,
    /// How long the head of an answer may take.
    pub(crate) time_limit: Duration,
}

impl Client {
    pub(crate) fn new(node: NodeUrl, token: Option<String>) -> Self {
        let connector = awc::Connector::new().timeout(CONNECT).conn_keep_alive(KEEP_ALIVE).rustls_0_23(tls::trusted_here());
        let http = awc::Client::builder()
            .connector(connector)
            .disable_timeout()
            .disable_redirects()
            .add_default_header((header::USER_AGENT, concat!("gossip-cdn/", env!("CARGO_PKG_VERSION"))))
            .finish();
        Self { http, node, token, share: None, time_limit: HEAD }
    }

    /// Adds the admin token from the node's data folder, if no token was given and this user can read it. Otherwise the
    /// client stays as it is, and the node's refusal says what to do.
    pub(crate) async fn with_admin_token(self) -> Self {
        let found = async {
            let located: Value = self.token.is_none().then(|| self.json("/-/admin-token"))?.await.ok()?;
            let token = AdminToken::read(Path::new(located["file"].as_str()?))?;
            // Connect to the address that was checked: the name may resolve to others too.
            let address = self.node.addresses().find_map(|address| token.destination(address))?;
            Some(Self::new(format!("http://{address}").parse().ok()?, Some(token.reveal().to_owned())))
        };
        found.await.unwrap_or(self)
    }

    /// A client of that node. If it is another one, it gets no token.
    pub(crate) fn at(&self, node: &NodeUrl) -> Self {
        Self { node: node.clone(), token: self.token.clone().filter(|_| *node == self.node), ..self.clone() }
    }

    /// A client that reads the blob: at the node in its link, or else at this client's.
    pub(crate) fn of(&self, blob: &BlobRef) -> Self {
        self.at(blob.node.as_ref().unwrap_or(&self.node)).sharing(blob)
    }

    /// The same client with the query of the blob's link, if that is a shared one.
    pub(crate) fn sharing(self, blob: &BlobRef) -> Self {
        Self { share: blob.share.clone(), ..self }
    }

    /// Finds the blob of that name. For a key, asks the node in its link.
    pub(crate) async fn resolve(&self, name: &BlobName) -> Result<BlobRef, CommandError> {
        let (node, path) = match name {
            BlobName::Id(blob) => return Ok(blob.clone()),
            BlobName::Key { node, path } => (node, path),
        };
        let client = self.at(node);
        let answer = client.answer(client.write(Method::HEAD, path).send()).await?;
        let Some(id) = answer.headers().get("blob").and_then(|id| id.to_str().ok()) else {
            return Err(CommandError::of_status(answer.status(), format!("{node}{path} did not return a file: {}", answer.status())));
        };
        format!("{node}/blobs/{id}?{}", path.split_once('?').map_or("", |(_, query)| query)).parse().map_err(CommandError::Failed)
    }

    /// A request that reads. In a closed network, lists need the token too.
    pub(crate) fn read(&self, path: &str) -> ClientRequest {
        let joint = if path.contains('?') { '&' } else { '?' };
        self.write(Method::GET, &self.share.as_ref().map_or_else(|| path.to_owned(), |share| format!("{path}{joint}{share}")))
    }

    /// A request that writes, with the token.
    pub(crate) fn write(&self, method: Method, path: &str) -> ClientRequest {
        let request = self.http.request(method, format!("{}{path}", self.node)).no_decompress();
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Waits for an answer of any status.
    pub(crate) async fn answer(&self, sent: SendClientRequest) -> Result<ClientResponse, CommandError> {
        // The request's own timeout would cut a body that takes longer.
        let answer = tokio::time::timeout(self.time_limit, sent).await.unwrap_or(Err(SendRequestError::Timeout));
        answer.map_err(|error| CommandError::of_send(&self.node, &error))
    }

    /// Waits for a successful answer. Any other becomes a fault with the node's text.
    pub(crate) async fn success(&self, sent: SendClientRequest) -> Result<ClientResponse, CommandError> {
        let response = self.answer(sent).await?;
        if response.status().is_success() { Ok(response) } else { Err(refusal(response).await) }
    }

    /// Gets a path as JSON.
    pub(crate) async fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T, CommandError> {
        let request = self.read(path).insert_header((header::ACCEPT, "application/json"));
        self.parse(&collect(self.success(request.send()).await?).await?)
    }

    /// Sends a request without a body that changes something, and returns the JSON of the response.
    pub(crate) async fn change(&self, method: Method, path: &str) -> Result<Value, CommandError> {
        self.parse(&collect(self.success(self.write(method, path).send_body("")).await?).await?)
    }

    /// Reads the body of an answer as JSON.
    pub(crate) fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, CommandError> {
        serde_json::from_slice(body).map_err(|error| {
            let node = &self.node;
            CommandError::Failed(format!("cannot parse the response from {node} ({error}); is it a Gossip CDN node?"))
        })
    }
}

/// A path with a query of the values that are not `None`.
pub(crate) fn with_query(path: &str, query: &[(&str, Option<String>)]) -> String {
    let given = query.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
    let pairs: Vec<String> = given.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))).collect();
    format!("{path}?{}", pairs.join("&"))
}

/// The next bytes of a body; `None` at its end, which may come too early.
pub(crate) async fn chunk(response: &mut ClientResponse) -> Result<Option<Bytes>, CommandError> {
    let interrupted = |why: String| CommandError::Failed(format!("the transfer was interrupted: {why}"));
    match tokio::time::timeout(IDLE, response.next()).await {
        Ok(bytes) => bytes.transpose().map_err(|error| interrupted(error.to_string())),
        Err(_) => Err(interrupted(format!("no data for {} seconds", IDLE.as_secs()))),
    }
}

/// A whole body, [`JSON_MAX`] bytes at most.
pub(crate) async fn collect(mut response: ClientResponse) -> Result<Bytes, CommandError> {
    let mut body = BytesMut::new();
    while let Some(bytes) = chunk(&mut response).await? {
        if body.len() + bytes.len() > JSON_MAX {
            return Err(CommandError::Failed(format!("the response is longer than {JSON_MAX} bytes")));
        }
        body.extend_from_slice(&bytes);
    }
    Ok(body.freeze())
}

/// The fault that an unsuccessful answer means.
pub(crate) async fn refusal(response: ClientResponse) -> CommandError {
    let status = response.status();
    if let Some(elsewhere) = response.headers().get(header::LOCATION).filter(|_| status.is_redirection()) {
        let elsewhere = printable(&String::from_utf8_lossy(elsewhere.as_bytes()));
        return CommandError::Failed(format!("the request was redirected to {elsewhere}; set --node to that server's base URL"));
    }
    let body = collect(response).await.unwrap_or_default();
    CommandError::of_status(status, explain(status, &body))
}

/// The text of the problem in the body, or the bare status if there is none.
fn explain(status: StatusCode, body: &[u8]) -> String {
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    let said = problem["detail"].as_str().or(problem["title"].as_str());
    said.map_or_else(|| format!("the node answered {status}"), printable)
}

/// How long a busy node asks us to wait, if this answer says so.
pub(crate) fn busy(response: &ClientResponse) -> Option<Duration> {
    if !matches!(response.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        return None;
    }
    let seconds = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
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
        let query = [("order", Some("name".into())), ("limit", None), ("name", Some("a b/é&.jpg".into()))];
        assert_eq!(with_query("/blobs", &query), "/blobs?order=name&name=a%20b%2F%C3%A9%26%2Ejpg");
    }

    #[actix_web::test]
    async fn what_is_no_node_is_named() {
        let error = Client::new("http://a:1".parse().unwrap(), None).parse::<Value>(b"<html>").unwrap_err();
        assert!(error.to_string().contains("is it a Gossip CDN node?"));
        assert_eq!(error.exit_code(), 1);
    }
}
