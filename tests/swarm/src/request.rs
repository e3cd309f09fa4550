//! Requests to the HTTP API, the S3 API and sites, and their replies.

use gossip_cdn_cluster::{Answer, ROOT, try_send};
use gossip_cdn_world::time::wall_time;
use rusty_s3::Method;
use serde_json::Value;

use crate::body;
use crate::model::{Outcome, Span};

/// The key with which everybody signs S3 requests to an open node.
const OPEN_KEY: &str = "gossip:gossip-cdn";

/// Who sends a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sender {
    /// The holder of the root key, or anybody in an open network.
    Root,
    /// The holder of a key, as `ID:SECRET`. The id of a temporary key is `ID/TOKEN`.
    Key(String),
    /// Somebody without a key, whose request has a link, a password or a cookie.
    Invited,
    /// Somebody without any right, who must never get private content.
    Stranger,
}

/// A request that has not been sent yet.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    method: &'static str,
    /// The path and the query. Nothing in them needs percent-encoding.
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
    is_s3: bool,
    pub(crate) sender: Sender,
    /// Under which subject the history lists it. By default that is its path.
    pub(crate) subject: String,
}

impl Request {
    /// Creates a request of the root key to the HTTP API.
    fn new(method: &'static str, target: &str) -> Self {
        Self {
            method,
            target: target.to_owned(),
            headers: Vec::new(),
            body: Vec::new(),
            is_s3: false,
            sender: Sender::Root,
            subject: target.split('?').next().unwrap().to_owned(),
        }
    }

    pub(crate) fn get(target: &str) -> Self {
        Self::new("GET", target)
    }

    pub(crate) fn put(target: &str) -> Self {
        Self::new("PUT", target)
    }

    pub(crate) fn post(target: &str) -> Self {
        Self::new("POST", target)
    }

    pub(crate) fn patch(target: &str) -> Self {
        Self::new("PATCH", target)
    }

    pub(crate) fn delete(target: &str) -> Self {
        Self::new("DELETE", target)
    }

    /// Creates a stranger's request for a page of a site.
    pub(crate) fn visit(host: &str, path: &str) -> Self {
        let request = Self::get(path).header("host", host);
        request.by(Sender::Stranger).about(host)
    }

    /// Creates the `PURGE` that an application sends for a page of its site.
    pub(crate) fn purge(host: &str, path: &str) -> Self {
        Self {
            method: "PURGE",
            ..Self::visit(host, path)
        }
    }

    /// Sends it to the S3 API, with a signature.
    pub(crate) fn s3(mut self) -> Self {
        self.is_s3 = true;
        self
    }

    pub(crate) fn by(mut self, sender: Sender) -> Self {
        self.sender = sender;
        self
    }

    pub(crate) fn about(mut self, subject: &str) -> Self {
        subject.clone_into(&mut self.subject);
        self
    }

    /// Adds a header, whose name must be in lowercase.
    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub(crate) fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub(crate) fn json(self, value: &Value) -> Self {
        let request = self.header("content-type", "application/json");
        request.body(value.to_string())
    }

    /// Sends it to the node at `url`, and waits for the whole answer. The error says why there is
    /// none.
    pub(crate) fn exchange(&self, url: &str, is_closed: bool) -> Result<Answer, String> {
        let key = match &self.sender {
            Sender::Root if is_closed => Some(ROOT),
            Sender::Root if self.is_s3 => Some(OPEN_KEY),
            Sender::Key(key) => Some(key.as_str()),
            Sender::Root | Sender::Invited | Sender::Stranger => None,
        };
        let mut headers = Vec::from_iter(self.headers.iter().map(|(name, text)| (*name, &**text)));
        headers.sort_unstable();
        let mut url = format!("{url}{}", self.target);
        let bearer = format!("Bearer {}", key.unwrap_or_default());
        match key {
            Some(key) if self.is_s3 => url = sign(self.method, &url, &headers, key),
            Some(_) => headers.push(("authorization", &bearer)),
            None => {}
        }
        let has_body = matches!(self.method, "PUT" | "POST" | "PATCH");
        let body = has_body.then_some(&*self.body);
        try_send(self.method, &url, &headers, body).map_err(|error| error.to_string())
    }

    /// Returns whether it is a plain `GET` of a file or a page, which has no credential.
    pub(crate) fn is_download_without_key(&self, is_closed: bool) -> bool {
        let has_no_key = match self.sender {
            Sender::Stranger => true,
            Sender::Root => !is_closed && self.target.starts_with("/blobs/"),
            Sender::Key(_) | Sender::Invited => false,
        };
        self.method == "GET" && !self.is_s3 && has_no_key
    }

    /// Returns its body as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Describes it in one line, without its secrets.
    pub(crate) fn describe(&self) -> String {
        let api = if self.is_s3 { "S3 " } else { "" };
        let mut text = format!("{api}{} {}", self.method, self.target);
        for (name, value) in &self.headers {
            if !matches!(*name, "content-type" | "authorization") {
                text += &format!(" [{name}: {value}]");
            }
        }
        text += &describe_content(&self.body);
        match &self.sender {
            Sender::Root | Sender::Invited => text,
            Sender::Key(key) => format!("{text} by {}", key.split([':', '/']).next().unwrap()),
            Sender::Stranger => format!("{text} by a stranger"),
        }
    }
}

/// Returns `url` with a signature of version 4, by the clock of the test.
fn sign(method: &str, url: &str, headers: &[(&str, &str)], key: &str) -> String {
    let methods = [Method::Get, Method::Put, Method::Post, Method::Delete];
    let method = methods.into_iter().find(|known| known.to_str() == method);
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let mut parameters = Vec::new();
    for parameter in query.split_terminator('&') {
        parameters.push(parameter.split_once('=').unwrap_or((parameter, "")));
    }
    parameters.sort_unstable();
    let (id, secret) = key.split_once(':').unwrap();
    let (id, token) = id
        .split_once('/')
        .map_or((id, None), |(id, token)| (id, Some(token)));
    let signed = rusty_s3::signing::sign(
        &jiff::Timestamp::try_from(wall_time()).unwrap(),
        method.unwrap(),
        address.parse().unwrap(),
        id,
        secret,
        token,
        "gossip",
        3600,
        parameters.into_iter(),
        headers.iter().copied(),
    );
    signed.into()
}

/// Names the body with which `bytes` begin, if any.
fn describe_content(bytes: &[u8]) -> String {
    match body::id_in(bytes) {
        Some(id) => format!(" (body {id}, {} bytes)", bytes.len()),
        None => String::new(),
    }
}

/// What has come of a request.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) span: Span,
    pub(crate) outcome: Outcome,
    pub(crate) answer: Result<Answer, String>,
}

impl Reply {
    /// Returns its status, or 0 if no whole answer has arrived.
    pub(crate) fn status(&self) -> u16 {
        self.answer.as_ref().map_or(0, |answer| answer.status)
    }

    pub(crate) fn is_success(&self) -> bool {
        self.outcome == Outcome::Done
    }

    /// Returns whether it says that the file or its bucket does not exist, or no longer does.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self.status(), 404 | 410)
    }

    /// Returns whether the node has not answered, or has said that it cannot.
    pub(crate) fn is_failure(&self) -> bool {
        self.outcome == Outcome::Unknown || self.status() >= 500
    }

    /// Returns the value of a header, which is empty if there is none.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.answer
            .as_ref()
            .map_or("", |answer| answer.header(name))
    }

    pub(crate) fn body(&self) -> &[u8] {
        self.answer.as_ref().map_or(&[], |answer| &answer.body)
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.body()).into_owned()
    }

    /// Returns its body as JSON, which is null if it is something else.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(self.body()).unwrap_or_default()
    }

    /// Describes it in a few words.
    pub(crate) fn describe(&self) -> String {
        let status = match &self.answer {
            Ok(answer) => answer.status,
            Err(error) => return format!("no answer: {error}"),
        };
        if self.is_success() {
            let has_one_copy = self.header("durable-copies") == "1";
            let copies = if has_one_copy { ", one copy" } else { "" };
            return format!("{status}{}{copies}", describe_content(self.body()));
        }
        let text = self.text();
        let reason = match self.json()["type"].as_str() {
            Some(kind) => kind.rsplit(':').next().unwrap().to_owned(),
            None => [elements(&text, "Code"), elements(&text, "Message")]
                .concat()
                .join(": "),
        };
        format!("{status} {reason}")
    }
}

/// Returns the contents of all XML elements with that name.
pub(crate) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let end = format!("</{name}>");
    let mut contents = Vec::new();
    for rest in xml.split(&format!("<{name}>")).skip(1) {
        contents.extend(rest.split(&end).next());
    }
    contents
}
