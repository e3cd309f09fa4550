//! Uploads content as a stream, and compares its hash with the one that the node reports.

mod input;

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use awc::ClientResponse;
use awc::body::{BodyStream, BoxBody, SizedStream};
use awc::error::{ConnectError, SendRequestError};
use awc::http::{Method, header};
use bytes::Bytes;
use futures_util::stream;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_schema::keys::path_of;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

pub use self::input::Content;
use self::input::{Input, Sent};
use crate::client::{self, IDLE, with_query};
use crate::{Blob, Client, Error, NodeUrl};

/// The maximum number of attempts while the node is busy.
const ATTEMPTS: usize = 6;

impl Client {
    /// Uploads a new blob, and verifies the hash of what the node has stored. The blob of a file
    /// gets the file's name.
    pub async fn put(&self, content: Content) -> Result<Blob, Error> {
        let file_name = match &content {
            Content::File(path) => path
                .file_name()
                .map(|name| name.to_string_lossy().into_owned()),
            Content::Bytes(_) | Content::StandardInput => None,
        };
        let route = with_query("/blobs", &[("name", file_name)]);
        let uploaded = Upload::new(Method::POST, route, content).send(self).await?;
        self.parse(&uploaded.body)
    }

    /// Uploads an object under `key` in an existing bucket, and verifies the hash of what the node
    /// has stored.
    pub async fn put_object(
        &self,
        bucket: &str,
        key: &str,
        content: Content,
    ) -> Result<Blob, Error> {
        let upload = Upload::new(Method::PUT, path_of(bucket, key), content);
        let uploaded = upload.send(self).await?;
        self.parse(&uploaded.body)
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
    /// Called with the number of bytes sent so far.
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

    /// Sends the upload and verifies its hash. Tries again while the node is busy, if the content
    /// can be read again.
    pub async fn send(&self, client: &Client) -> Result<Uploaded, Error> {
        let mut attempt = 1;
        loop {
            let (reader_task, response) = self.send_once(client).await?;
            if response.status().is_success() {
                return verify(client, reader_task, response).await;
            }
            match client::retry_delay(&response) {
                Some(delay) if attempt < ATTEMPTS && self.content.is_repeatable() => {
                    tokio::time::sleep(delay).await;
                }
                Some(_) | None => return Err(client.refusal(response).await),
            }
            attempt += 1;
        }
    }

    /// Makes one attempt. Returns the task that reads and hashes the content, and the node's
    /// response, which may have any status.
    async fn send_once(
        &self,
        client: &Client,
    ) -> Result<(JoinHandle<Sent>, ClientResponse), Error> {
        let input = open(self.content.clone()).await?;
        let length = input.length;
        let (sender, receiver) = mpsc::channel(1);
        let reader_task = actix_rt::spawn(input.send_to(sender));

        let bytes_sent = Rc::new(Cell::new(0));
        let body = self.body(receiver, length, Rc::clone(&bytes_sent));
        let mut request = client
            .write(self.method.clone(), &self.route)
            .insert_header((header::ACCEPT, "application/json"));
        for header in &self.headers {
            request = request.insert_header(header.clone());
        }
        let mut response = std::pin::pin!(request.send_body(body));

        // The upload may take any time. It has stalled only if no byte is sent between two
        // timeouts.
        let mut sent_at_last_timeout = None;
        loop {
            if let Ok(result) = tokio::time::timeout(IDLE + self.wait, &mut response).await {
                return match result {
                    Ok(response) => Ok((reader_task, response)),
                    Err(error) => Err(upload_error(&client.node, bytes_sent.get(), &error)),
                };
            }
            // A pipe may deliver its bytes as slowly as it likes.
            let is_reading_pipe = length.is_none() && !reader_task.is_finished();
            if is_reading_pipe {
                continue;
            }
            if sent_at_last_timeout == Some(bytes_sent.get()) {
                let why = format!("{} stopped reading the upload", client.node);
                return Err(Error::Unreachable(why));
            }
            sent_at_last_timeout = Some(bytes_sent.get());
        }
    }

    /// Returns a request body with the chunks from `receiver`. It counts them in `bytes_sent`, and
    /// reports the progress.
    fn body(
        &self,
        mut receiver: mpsc::Receiver<io::Result<Bytes>>,
        length: Option<u64>,
        bytes_sent: Rc<Cell<u64>>,
    ) -> BoxBody {
        let progress = Rc::clone(&self.progress);
        let chunks = stream::poll_fn(move |context| {
            let polled = receiver.poll_recv(context);
            if let Poll::Ready(Some(Ok(chunk))) = &polled {
                bytes_sent.set(bytes_sent.get() + chunk.len() as u64);
                progress(bytes_sent.get());
            }
            polled
        });
        match length {
            Some(length) => BoxBody::new(SizedStream::new(length, chunks)),
            None => BoxBody::new(BodyStream::new(chunks)),
        }
    }
}

/// Opens `content` on a thread that may block.
async fn open(content: Content) -> Result<Input, Error> {
    let opened = match spawn_blocking(move || Input::open(content)).await {
        Ok(opened) => opened,
        Err(panic) => Err(io::Error::other(panic)),
    };
    opened.map_err(|error| Error::Failed(format!("cannot read the file: {error}")))
}

/// Compares the hash in a successful `response` with the hash that `reader_task` has computed of
/// the bytes that were sent.
async fn verify(
    client: &Client,
    reader_task: JoinHandle<Sent>,
    response: ClientResponse,
) -> Result<Uploaded, Error> {
    let body = client::collect(response).await.map_err(|error| {
        Error::Failed(format!(
            "the blob was stored, but the response with its link was cut off: {error}"
        ))
    })?;
    let Blob { url, blake3, .. } = client.parse(&body)?;
    match reader_task.await {
        Ok(Sent { hash, has_grown }) if hash == blake3 => Ok(Uploaded { body, has_grown }),
        Ok(_) | Err(_) => Err(Error::Failed(format!(
            "the bytes stored at {url} differ from those that were sent: delete that blob and try \
             again"
        ))),
    }
}

/// Returns the error for an upload that got no response after `bytes_sent` bytes.
///
/// If a node refuses an upload before it has read all of it, it closes the connection, and its
/// response may be lost. That looks the same as a node that has stopped, so the error lists the
/// probable reasons.
fn upload_error(node: &NodeUrl, bytes_sent: u64, error: &SendRequestError) -> Error {
    let is_broken_connection = matches!(
        error,
        SendRequestError::Send(_)
            | SendRequestError::Response(_)
            | SendRequestError::Connect(ConnectError::Disconnected)
    );
    if is_broken_connection && bytes_sent > 0 {
        return Error::Failed(format!(
            "{node} aborted the upload ({error}): the node may have stopped, the file may be \
             larger than its --max-blob, its disk may be full, or the access key may be missing or \
             lack the right; see `gossip-cdn doctor` and the node's log. Running the command again \
             sends the files that a bucket still lacks"
        ));
    }
    Error::of_send(node, error)
}
