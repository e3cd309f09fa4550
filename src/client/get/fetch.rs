//! Fetches the bytes of a download from one node, or from several nodes in parallel (`--from`).
//!
//! 1. Bytes are passed to the output in order and exactly once, regardless of interruptions and
//!    retries.
//! 2. After an interruption, the next attempt resumes at the byte where the previous attempt
//!    stopped. A node is no longer used after [`ATTEMPTS`] consecutive attempts without progress.
//! 3. A node that lacks the blob or has another version of it is dropped immediately. After any
//!    other failure, the next attempt goes to the node that has failed least often.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use awc::ClientResponse;
use awc::http::{StatusCode, header};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use gossip_cdn_model::BlobId;

use super::partial::HashingWriter;
use super::{Progress, WantedBlob};
use crate::client::{self, Client};
use crate::error::Error;

/// The maximum number of consecutive attempts at one node that yield no byte.
const ATTEMPTS: u32 = 5;
/// The pause before the second attempt. It doubles with each further attempt, unless the node says
/// how long to wait.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// How many ranges are requested at the same time, per node.
const RANGES_IN_PROGRESS_PER_NODE: usize = 2;
/// The longest range that is requested at a time. At most two ranges per node wait in memory.
const SEGMENT_MAX: u64 = 4 << 20;
/// The shortest range. A smaller one is not worth a request.
const SEGMENT_MIN: u64 = 256 << 10;
/// Into how many ranges per node a small blob is cut, so that a slow node does not delay
/// everything.
const SEGMENTS_PER_NODE: u64 = 4;

/// Why a download stopped.
#[derive(Debug, Clone)]
pub enum DownloadError {
    /// The blob was replaced, so the nodes no longer serve the version that was being downloaded.
    Changed,
    Failed(Error),
}

impl DownloadError {
    /// Converts this to the error of a failed download of the blob `id`.
    pub(super) fn into_error(self, id: BlobId) -> Error {
        match self {
            Self::Changed => Error::Conflict(format!("{id} was replaced during the download")),
            Self::Failed(error) => error,
        }
    }
}

impl From<Error> for DownloadError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Why one attempt stopped.
enum AttemptError {
    /// Another attempt may help.
    Transient(Error),
    /// The node asks to come back after this time.
    Busy(Duration, Error),
    /// The node cannot serve this download.
    Final(DownloadError),
}

/// Fetches the bytes of `wanted` from the writer's position to the end, and writes them in order.
pub(super) async fn fetch(
    nodes: &[Client],
    wanted: &WantedBlob,
    writer: &mut HashingWriter<'_>,
    progress: &dyn Fn(Progress),
) -> Result<(), DownloadError> {
    let sources = Sources::new(nodes, wanted);
    let remaining = writer.position..wanted.extent.size;
    let mut chunks = if nodes.len() == 1 {
        sources.read(remaining).boxed_local()
    } else {
        sources.read_in_parallel(remaining).boxed_local()
    };

    while let Some(chunk) = chunks.try_next().await? {
        writer
            .write(&chunk)
            .map_err(|error| Error::of_output(&error))?;
        progress(Progress::At(writer.position));
    }
    Ok(())
}

/// Cuts the bytes from `start` to `end` into consecutive ranges, to be shared among `nodes` nodes.
fn plan(start: u64, end: u64, nodes: usize) -> impl Iterator<Item = Range<u64>> {
    let total = end.saturating_sub(start);
    let length = total
        .div_ceil(nodes as u64 * SEGMENTS_PER_NODE)
        .clamp(SEGMENT_MIN, SEGMENT_MAX);
    let count = total.div_ceil(length);
    (0..count).map(move |index| {
        let range_start = start + index * length;
        range_start..end.min(range_start + length)
    })
}

/// The nodes that a download is shared among.
struct Sources<'a> {
    wanted: &'a WantedBlob,
    /// Each request in progress holds a clone of its source, so the reference count says how busy a
    /// node is.
    all: Vec<Rc<Source>>,
}

/// One node of a download, and how its recent attempts went.
struct Source {
    node: Client,
    /// The number of consecutive attempts that have yielded no byte.
    failures: Cell<u32>,
    /// How long to wait before the next attempt.
    pause: Cell<Duration>,
    /// Why the node is no longer used, if it has been given up.
    final_error: RefCell<Option<DownloadError>>,
}

impl Source {
    fn new(node: &Client) -> Self {
        Self {
            node: node.clone(),
            failures: Cell::new(0),
            pause: Cell::new(Duration::ZERO),
            final_error: RefCell::new(None),
        }
    }

    fn on_progress(&self) {
        self.failures.set(0);
        self.pause.set(Duration::ZERO);
    }

    /// Records a failed attempt, and sets the pause before the next one. Gives the node up after a
    /// final error, or after [`ATTEMPTS`] consecutive failures.
    fn on_failure(&self, error: AttemptError) {
        let earlier_failures = self.failures.get();
        self.failures.set(earlier_failures + 1);
        let (pause, error) = match error {
            AttemptError::Transient(error) => {
                let backoff = FIRST_PAUSE * 2_u32.pow(earlier_failures.min(ATTEMPTS));
                (backoff, error)
            }
            AttemptError::Busy(pause, error) => (pause, error),
            AttemptError::Final(error) => {
                self.final_error.replace(Some(error));
                return;
            }
        };

        self.pause.set(pause);
        if self.failures.get() >= ATTEMPTS {
            self.final_error.replace(Some(error.into()));
        }
    }
}

impl<'a> Sources<'a> {
    fn new(nodes: &[Client], wanted: &'a WantedBlob) -> Self {
        let all = nodes
            .iter()
            .map(|node| Rc::new(Source::new(node)))
            .collect();
        Self { wanted, all }
    }

    /// Returns the bytes of `range` as a stream. They come from one node at a time.
    fn read(&self, range: Range<u64>) -> impl Stream<Item = Result<Bytes, DownloadError>> {
        let reader = RangeReader {
            sources: self,
            remaining: range,
            current: None,
        };
        stream::try_unfold(reader, |mut reader| async move {
            let chunk = reader.next_chunk().await?;
            Ok(chunk.map(|chunk| (chunk, reader)))
        })
    }

    /// Returns the bytes of `range` as a stream. The range is cut into segments, which all nodes
    /// send in parallel. Each segment waits in memory until it is complete and next in order.
    fn read_in_parallel(
        &self,
        range: Range<u64>,
    ) -> impl Stream<Item = Result<Bytes, DownloadError>> {
        let nodes = self.all.len();
        stream::iter(plan(range.start, range.end, nodes))
            .map(|segment| self.read(segment).try_collect::<Vec<Bytes>>())
            .buffered(nodes * RANGES_IN_PROGRESS_PER_NODE)
            .map_ok(|chunks| stream::iter(chunks.into_iter().map(Ok)))
            .try_flatten()
    }

    /// Requests `range` from one node after another, until one answers with bytes or all have been
    /// given up.
    async fn open(&self, range: &Range<u64>) -> Result<(Rc<Source>, RangeBody), DownloadError> {
        loop {
            let source = self.choose().ok_or_else(|| self.final_error())?;
            tokio::time::sleep(source.pause.get()).await;
            match request_range(&source.node, self.wanted, range).await {
                Ok(body) => return Ok((source, body)),
                Err(error) => source.on_failure(error),
            }
        }
    }

    /// Returns the node with the fewest failures, then with the shortest pause, and then with the
    /// fewest requests in progress. Returns `None` if all nodes have been given up.
    fn choose(&self) -> Option<Rc<Source>> {
        self.all
            .iter()
            .filter(|source| source.final_error.borrow().is_none())
            .min_by_key(|source| {
                (
                    source.failures.get(),
                    source.pause.get(),
                    // Each request in progress holds one reference to its source.
                    Rc::strong_count(source),
                )
            })
            .cloned()
    }

    /// Returns the error of a download for which no usable node is left. That is the failure of the
    /// first node that has one, or else `Changed`, because then all nodes have said that the blob
    /// was replaced.
    fn final_error(&self) -> DownloadError {
        for source in &self.all {
            if let Some(DownloadError::Failed(error)) = &*source.final_error.borrow() {
                return DownloadError::Failed(error.clone());
            }
        }
        DownloadError::Changed
    }
}

/// Reads one range, and resumes it with a new request after each interruption.
struct RangeReader<'a> {
    sources: &'a Sources<'a>,
    remaining: Range<u64>,
    /// The response that is being read, and the node that sends it.
    current: Option<(Rc<Source>, RangeBody)>,
}

impl RangeReader<'_> {
    /// Returns the next bytes of the range, or `None` at its end. If a response breaks off,
    /// requests the rest again, possibly from another node.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, DownloadError> {
        while !self.remaining.is_empty() {
            let (source, mut body) = match self.current.take() {
                Some(current) => current,
                None => self.sources.open(&self.remaining).await?,
            };
            match body.next().await {
                Ok(mut chunk) => {
                    // A response with the whole blob continues after the end of the range.
                    let bytes_left = self.remaining.end - self.remaining.start;
                    chunk.truncate(usize::try_from(bytes_left).unwrap_or(usize::MAX));
                    self.remaining.start += chunk.len() as u64;
                    source.on_progress();
                    self.current = Some((source, body));
                    return Ok(Some(chunk));
                }
                Err(error) => source.on_failure(AttemptError::Transient(error)),
            }
        }

        // The connection can be reused for another range only if its response was read to the end.
        if let Some((_, body)) = &mut self.current {
            client::chunk(&mut body.response).await.ok();
        }
        Ok(None)
    }
}

/// Asks `node` for a range of the wanted version. Only the status is checked here, because the hash
/// at the end of the download verifies the bytes.
async fn request_range(
    node: &Client,
    wanted: &WantedBlob,
    range: &Range<u64>,
) -> Result<RangeBody, AttemptError> {
    let mut request = node
        .read(&wanted.path())
        .insert_header((header::IF_MATCH, wanted.etag.as_str()));
    let is_whole_blob = *range == (0..wanted.extent.size);
    if !is_whole_blob {
        let value = format!("bytes={}-{}", range.start, range.end - 1);
        request = request.insert_header((header::RANGE, value));
    }

    let response = node
        .answer(request.send())
        .await
        .map_err(AttemptError::Transient)?;
    match response.status() {
        StatusCode::PARTIAL_CONTENT => Ok(RangeBody { response, skip: 0 }),
        // The response has the whole blob, because a proxy may ignore the range.
        StatusCode::OK => Ok(RangeBody {
            response,
            skip: range.start,
        }),
        StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE => {
            Err(AttemptError::Final(DownloadError::Changed))
        }
        _ => match client::retry_delay(&response) {
            Some(delay) => Err(AttemptError::Busy(delay, node.refusal(response).await)),
            None => Err(AttemptError::Final(node.refusal(response).await.into())),
        },
    }
}

/// The body of a response that contains a requested range.
struct RangeBody {
    response: ClientResponse,
    /// How many bytes of the body are still to be skipped before the range begins.
    skip: u64,
}

impl RangeBody {
    /// Returns the next bytes of the body, at least one. First discards `skip` bytes, which precede
    /// the range if the response has the whole blob. Fails at the end of the body, because the
    /// caller asks only while bytes are missing.
    async fn next(&mut self) -> Result<Bytes, Error> {
        while let Some(mut chunk) = client::chunk(&mut self.response).await? {
            let skipped = usize::try_from(self.skip)
                .unwrap_or(usize::MAX)
                .min(chunk.len());
            self.skip -= skipped as u64;
            let rest = chunk.split_off(skipped);
            if !rest.is_empty() {
                return Ok(rest);
            }
        }
        Err(Error::Failed(
            "the connection closed before the download was complete".into(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_cover_what_is_left_in_order(
            start in 0..1_u64 << 34,
            length in 0..1_u64 << 31,
            nodes in 1..20_usize,
        ) {
            let mut next = start;
            for range in plan(start, start + length, nodes) {
                prop_assert_eq!(range.start, next);
                prop_assert!(range.start < range.end && range.end - range.start <= SEGMENT_MAX);
                next = range.end;
            }
            prop_assert_eq!(next, start + length);
        }
    }

    #[test]
    fn nothing_left_is_no_range() {
        assert_eq!(plan(7, 7, 3).count(), 0);
        assert_eq!(plan(8, 7, 3).count(), 0);
    }

    #[test]
    fn a_small_blob_is_shared_and_a_tiny_one_is_not() {
        assert_eq!(plan(0, 8 << 20, 2).count(), 8);
        assert!(plan(0, 1000, 5).eq(std::iter::once(0..1000)));
    }
}
