//! Uploads content as a stream, and compares its hash with the one that the node reports.

mod input;

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use awc::body::{BodyStream, BoxBody, SizedStream};
use awc::error::SendRequestError;
use awc::http::{Method, header};
use awc::{ClientRequest, ClientResponse};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use gossip_cdn_schema::keys::path_of;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

pub use self::input::Content;
use self::input::{Input, Sent};
use crate::client::{self, IDLE, with_query};
use crate::{Blob, Client, Error, NodeUrl};

/// Most attempts while the node is busy.
const ATTEMPTS: usize = 6;

impl Client {
    /// Uploads a new blob, and verifies the hash of what the node has stored. The blob of a file
    /// gets the file's name.
    pub async fn put(&self, content: Content) -> Result<Blob, Error> {
        let name = if let Content::File(path) = &content {
            path.file_name()
        } else {
            None
        };
        let route = with_query(
            "/blobs",
            &[("name", name.map(|name| name.to_string_lossy().into_owned()))],
        );
        self.parse(
            &Upload::new(Method::POST, route, content)
                .send(self)
                .await?
                .body,
        )
    }

    /// Like [`Self::put`], but stores the content under a key in an existing bucket.
    pub async fn put_object(
        &self,
        bucket: &str,
        key: &str,
        content: Content,
    ) -> Result<Blob, Error> {
        self.parse(
            &Upload::new(Method::PUT, path_of(bucket, key), content)
                .send(self)
                .await?
                .body,
        )
    }
}

/// The request of an upload.
pub struct Upload {
    pub method: Method,
    /// The path and the query.
    pub route: String,
    pub content: Content,
    /// Further request headers.
    pub headers: Vec<(&'static str, String)>,
    /// How long the node may wait for copies.
    pub wait: Duration,
    /// Gets the number of bytes sent so far.
    pub progress: Rc<dyn Fn(u64)>,
}

/// A verified upload.
pub struct Uploaded {
    /// The node's description of the blob, in JSON.
    pub body: Bytes,
    /// Whether the file continued after the bytes that were sent.
    pub has_grown: bool,
}

impl Upload {
    fn new(method: Method, route: String, content: Content) -> Self {
        Self {
            method,
            route,
            content,
            headers: Vec::new(),
            wait: Duration::ZERO,
            progress: Rc::new(|_| {}),
        }
    }

    /// Sends the upload. Tries again while the node is busy, if the content can be read again.
    pub async fn send(&self, client: &Client) -> Result<Uploaded, Error> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let (reading, response) = attempt(client, self).await?;
            match client::busy(&response)
                .filter(|_| attempts.next().is_some() && self.content.is_repeatable())
            {
                Some(pause) => tokio::time::sleep(pause).await,
                None if response.status().is_success() => {
                    return verify(client, reading, response).await;
                }
                None => return Err(client.refusal(response).await),
            }
        }
    }
}

/// Compares the hash in a successful answer with the hash of what was sent.
async fn verify(
    client: &Client,
    reading: JoinHandle<Sent>,
    response: ClientResponse,
) -> Result<Uploaded, Error> {
    let body = client::collect(response).await.map_err(|cut| {
        Error::Failed(format!(
            "the blob was stored, but the response with its link was cut off: {cut}"
        ))
    })?;
    let Blob { url, blake3, .. } = client.parse(&body)?;
    match reading.await {
        Ok(Sent { hash, has_grown }) if hash == blake3 => Ok(Uploaded { body, has_grown }),
        Ok(_) | Err(_) => Err(Error::Failed(format!(
            "the bytes stored at {url} differ from those that were sent: delete that blob and try \
             again"
        ))),
    }
}

/// Makes one attempt. Returns the node's answer, and the task that gives the hash of what was sent.
async fn attempt(
    client: &Client,
    upload: &Upload,
) -> Result<(JoinHandle<Sent>, ClientResponse), Error> {
    let content = upload.content.clone();
    let progress = Rc::clone(&upload.progress);
    let opened = spawn_blocking(move || Input::open(content))
        .await
        .map_err(io::Error::other)
        .flatten();
    let input = opened.map_err(|error| Error::Failed(format!("cannot read the file: {error}")))?;
    let size = input.length;
    let (chunks, mut read) = mpsc::channel(1);
    let reading = spawn_blocking(move || input.read_through(&chunks));
    let sent = Rc::new(Cell::new(0));
    let counted = Rc::clone(&sent);
    let bytes =
        stream::poll_fn(move |context| read.poll_recv(context)).inspect_ok(move |chunk: &Bytes| {
            counted.set(counted.get() + chunk.len() as u64);
            progress(counted.get());
        });
    let body = match size {
        Some(size) => BoxBody::new(SizedStream::new(size, bytes)),
        None => BoxBody::new(BodyStream::new(bytes)),
    };
    let request = client
        .write(upload.method.clone(), &upload.route)
        .insert_header((header::ACCEPT, "application/json"));
    let request = upload
        .headers
        .iter()
        .cloned()
        .fold(request, ClientRequest::insert_header);
    let mut answer = std::pin::pin!(request.send_body(body));
    let mut position = None;
    loop {
        match tokio::time::timeout(IDLE + upload.wait, &mut answer).await {
            Ok(Ok(response)) => return Ok((reading, response)),
            Ok(Err(error)) => return Err(of_upload(&client.node, sent.get(), &error)),
            // A pipe may fill as slowly as it likes, and an upload that makes progress has not
            // stalled.
            Err(_) if size.is_none() && !reading.is_finished() => {}
            Err(_) if position != Some(sent.get()) => position = Some(sent.get()),
            Err(_) => {
                return Err(Error::Unreachable(format!(
                    "{} stopped reading the upload",
                    client.node
                )));
            }
        }
    }
}

/// If a node refuses an upload before it has read all of it, it closes the connection, and its
/// answer is lost.
fn of_upload(node: &NodeUrl, sent: u64, error: &SendRequestError) -> Error {
    if sent > 0
        && matches!(
            error,
            SendRequestError::Send(_) | SendRequestError::Response(_)
        )
    {
        return Error::Failed(format!(
            "{node} aborted the upload ({error}): the file may be larger than its --max-blob, its \
             disk may be full, or the access key may be missing or lack the right; see \
             `gossip-cdn doctor` and the node's log"
        ));
    }
    Error::of_send(node, error)
}
