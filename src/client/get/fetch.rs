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

use super::part::Pipe;
use super::{Progress, WantedBlob};
use crate::client::{self, Client};
use crate::error::Error;

/// Most attempts in a row that bring no byte.
const ATTEMPTS: u32 = 5;
/// The pause before the second attempt; it doubles with each, unless the node says how long to
/// wait.
const PAUSE: Duration = Duration::from_millis(500);
/// Ranges in progress per node.
const PER_NODE: usize = 2;
/// Longest range requested from one node at a time. At most twice as many of them as there are
/// nodes wait in memory.
const SEGMENT_MAX: u64 = 4 << 20;
/// Shortest range: a smaller one is not worth a request.
const SEGMENT_MIN: u64 = 256 << 10;
/// Ranges per node into which a small blob is cut, so that a slow node does not hold everything up.
const SEGMENTS_PER_NODE: u64 = 4;

/// Why a download stopped.
#[derive(Debug, Clone)]
pub enum Break {
    /// The node has other bytes under that name now.
    Changed,
    Fault(Error),
}

impl From<Error> for Break {
    fn from(error: Error) -> Self {
        Self::Fault(error)
    }
}

/// Why one attempt stopped.
enum AttemptError {
    /// Another attempt may help.
    Passing(Error),
    /// The node asks to come back after this time.
    Busy(Duration, Error),
    Final(Break),
}

/// Fetches everything from the pipe's position to the end.
pub(super) async fn fetch(
    nodes: &[Client],
    wanted: &WantedBlob,
    pipe: &mut Pipe<'_>,
    progress: &dyn Fn(Progress),
) -> Result<(), Break> {
    let crew = Crew::new(nodes, wanted);
    let mut pieces = match nodes {
        [_] => crew.read(pipe.taken..wanted.extent.size).boxed_local(),
        _ => stream::iter(plan(pipe.taken, wanted.extent.size, nodes.len()))
            .map(|range| crew.read(range).try_collect::<Vec<Bytes>>())
            .buffered(nodes.len() * PER_NODE)
            .map_ok(|segment| stream::iter(segment.into_iter().map(Ok)))
            .try_flatten()
            .boxed_local(),
    };
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        pipe.push(&piece)
            .map_err(|error| Error::of_output(&error))?;
        progress(Progress::At(pipe.taken));
    }
    Ok(())
}

/// Cuts the bytes from `start` to `size` into ranges for `nodes` nodes, in order and without gaps.
fn plan(start: u64, size: u64, nodes: usize) -> impl Iterator<Item = Range<u64>> {
    let left = size.saturating_sub(start);
    let length = left
        .div_ceil(nodes as u64 * SEGMENTS_PER_NODE)
        .clamp(SEGMENT_MIN, SEGMENT_MAX);
    (0..left.div_ceil(length)).map(move |n| start + n * length..size.min(start + (n + 1) * length))
}

/// The nodes that a download is shared among.
struct Crew<'a> {
    wanted: &'a WantedBlob,
    /// Each answer that is being read holds its node too, so the reference count says how busy a
    /// node is.
    hands: Vec<Rc<Hand>>,
}

struct Hand {
    node: Client,
    /// Attempts in a row without a byte.
    failures: Cell<u32>,
    /// How long to wait before the next attempt.
    pause: Cell<Duration>,
    /// Why it is left out.
    out: RefCell<Option<Break>>,
}

impl Hand {
    fn fail(&self, failed: AttemptError) {
        let failures = self.failures.get();
        self.failures.set(failures + 1);
        let (pause, error) = match failed {
            AttemptError::Passing(error) => (PAUSE * 2_u32.pow(failures.min(ATTEMPTS)), error),
            AttemptError::Busy(pause, error) => (pause, error),
            AttemptError::Final(why) => return *self.out.borrow_mut() = Some(why),
        };
        self.pause.set(pause);
        if failures + 1 >= ATTEMPTS {
            *self.out.borrow_mut() = Some(error.into());
        }
    }
}

impl<'a> Crew<'a> {
    fn new(nodes: &[Client], wanted: &'a WantedBlob) -> Self {
        let hand = |node: &Client| {
            Rc::new(Hand {
                node: node.clone(),
                failures: Cell::new(0),
                pause: Cell::new(Duration::ZERO),
                out: RefCell::new(None),
            })
        };
        Self {
            wanted,
            hands: nodes.iter().map(hand).collect(),
        }
    }

    /// The bytes of a range, from as many nodes in turn as necessary.
    fn read(&self, range: Range<u64>) -> impl Stream<Item = Result<Bytes, Break>> {
        stream::try_unfold((range, None), move |(mut range, mut reading)| async move {
            while range.start < range.end {
                let (hand, mut body) = match reading.take() {
                    Some(reading) => reading,
                    None => self.open(&range).await?,
                };
                match body.next().await {
                    Ok(mut bytes) => {
                        bytes.truncate(
                            usize::try_from(range.end - range.start).unwrap_or(usize::MAX),
                        );
                        range.start += bytes.len() as u64;
                        hand.failures.set(0);
                        hand.pause.set(Duration::ZERO);
                        return Ok(Some((bytes, (range, Some((hand, body))))));
                    }
                    Err(error) => hand.fail(AttemptError::Passing(error)),
                }
            }
            if let Some((_, mut body)) = reading {
                // A connection serves the next range only if its answer was read to its end.
                drop(client::chunk(&mut body.response).await);
            }
            Ok(None)
        })
    }

    /// Asks one node after the other for a range, until one answers with bytes or none is left.
    async fn open(&self, range: &Range<u64>) -> Result<(Rc<Hand>, BytesAnswer), Break> {
        loop {
            let hand = self.assign()?;
            tokio::time::sleep(hand.pause.get()).await;
            match open(&hand.node, self.wanted, range).await {
                Ok(body) => return Ok((hand, body)),
                Err(failed) => hand.fail(failed),
            }
        }
    }

    /// The node that failed least; among those, the one with the shortest pause; and among those,
    /// the least busy one. If none is left, the reason.
    fn assign(&self) -> Result<Rc<Hand>, Break> {
        let able = self.hands.iter().filter(|hand| hand.out.borrow().is_none());
        if let Some(hand) = able.min_by_key(|hand| {
            (
                hand.failures.get(),
                hand.pause.get(),
                Rc::strong_count(hand),
            )
        }) {
            return Ok(Rc::clone(hand));
        }
        // Prefer a fault, because it says more than a change. If all nodes answered, only changes
        // remain.
        let mut reasons = self
            .hands
            .iter()
            .filter_map(|hand| hand.out.borrow().clone());
        Err(reasons
            .find(|why| matches!(why, Break::Fault(_)))
            .unwrap_or(Break::Changed))
    }
}

/// Asks a node for a range of the wanted version. Only the status is checked here, because the hash
/// at the end proves the bytes.
async fn open(
    node: &Client,
    wanted: &WantedBlob,
    range: &Range<u64>,
) -> Result<BytesAnswer, AttemptError> {
    let mut request = node
        .read(&wanted.path())
        .insert_header((header::IF_MATCH, wanted.etag.as_str()));
    if *range != (0..wanted.extent.size) {
        request = request.insert_header((
            header::RANGE,
            format!("bytes={}-{}", range.start, range.end - 1),
        ));
    }
    let response = node
        .answer(request.send())
        .await
        .map_err(AttemptError::Passing)?;
    match response.status() {
        StatusCode::PARTIAL_CONTENT => Ok(BytesAnswer { response, skip: 0 }),
        // This is the whole payload: a proxy may ignore the range.
        StatusCode::OK => Ok(BytesAnswer {
            response,
            skip: range.start,
        }),
        StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE => {
            Err(AttemptError::Final(Break::Changed))
        }
        _ => match client::busy(&response) {
            Some(pause) => Err(AttemptError::Busy(pause, node.refusal(response).await)),
            None => Err(AttemptError::Final(node.refusal(response).await.into())),
        },
    }
}

/// An answer with the wanted bytes.
struct BytesAnswer {
    response: ClientResponse,
    /// Bytes before the first wanted one.
    skip: u64,
}

impl BytesAnswer {
    /// The next wanted bytes, at least one. An error if the connection closed early.
    async fn next(&mut self) -> Result<Bytes, Error> {
        while let Some(mut bytes) = client::chunk(&mut self.response).await? {
            let skipped = usize::try_from(self.skip)
                .unwrap_or(usize::MAX)
                .min(bytes.len());
            self.skip -= skipped as u64;
            let wanted = bytes.split_off(skipped);
            if !wanted.is_empty() {
                return Ok(wanted);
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
        fn ranges_cover_what_is_left_in_order(start in 0..1_u64 << 34, length in 0..1_u64 << 31, nodes in 1..20_usize) {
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
