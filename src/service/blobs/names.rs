//! Chooses the name of a write. All attempts with one name take effect at most once, and get the
//! same answer.
//!
//! 1. A name that the client chose is combined with its credentials, so that clients cannot take
//!    each other's names.
//! 2. The completion of a multipart upload is named after the upload.
//! 3. A conditional write without a name gets a random one. If its answer is "undecided" (504),
//!    this node remembers the name, and gives it to one later request with the same credentials,
//!    blob, condition and bytes. So a client that simply retries does not fail on its own first
//!    attempt. That retry waits for a majority, so that a quick series of 503s does not use up the
//!    client's attempts while its write is still open.
//! 4. In cases 2 and 3, the earlier request may have been a different one: two clients may write
//!    the same lock file. So an old answer that no longer describes the blob is dropped, and the
//!    write is tried under a new name.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::io::{Barrier, Unavailable, Write, WriteError, Written};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::{BlobId, Version};
use gossip_cdn_store::Generation;
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::Blobs;
use crate::Error;
use crate::auth::Principal;

/// How long an undecided request is remembered. Clients give up their retries sooner.
const MEMORY: Duration = Duration::from_mins(10);
/// How long the repeat of an undecided request waits for a majority. Rust's `object_store` makes
/// its ten retries within a few seconds if each fails at once.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it tries meanwhile.
const RETRY: Duration = Duration::from_millis(250);
/// Most undecided requests that are remembered. Beyond that, the oldest is forgotten.
const MAX_UNDECIDED: usize = 4096;

/// The requests without a client's name whose answer was "undecided".
#[derive(Clone, Default)]
pub(super) struct UndecidedRequests(Arc<Mutex<VecDeque<Undecided>>>);

#[derive(Debug, PartialEq, Eq)]
struct Undecided {
    blob: BlobId,
    /// A hash of the credentials, the condition and the change.
    fingerprint: blake3::Hash,
    name: String,
    until: Instant,
}

impl UndecidedRequests {
    /// Whether a write of the blob may be the repeat of an undecided request.
    pub(super) fn has_blob(&self, blob: BlobId) -> bool {
        self.0
            .lock()
            .iter()
            .any(|request| request.blob == blob && request.until > Instant::now())
    }

    /// Removes and returns the oldest equal request, so that only one request at a time has its
    /// name.
    fn take(&self, blob: BlobId, fingerprint: blake3::Hash) -> Option<Undecided> {
        let mut requests = self.0.lock();
        let now = Instant::now();
        requests.retain(|request| request.until > now);
        let at = requests
            .iter()
            .position(|request| request.blob == blob && request.fingerprint == fingerprint)?;
        requests.remove(at)
    }

    fn remember(&self, request: Undecided) {
        let mut requests = self.0.lock();
        if requests.len() == MAX_UNDECIDED {
            requests.pop_front();
        }
        requests.push_back(request);
    }
}

impl Blobs {
    /// Submits a write, whose name is the client's own if it has one. See
    /// [`gossip_cdn_runtime::driver::Handle::write`] for `generation`.
    pub(crate) fn write<'a>(
        &'a self,
        author: &'a Principal,
        write: Write,
        generation: Option<Generation>,
    ) -> BoxFuture<'a, Result<Written, Error>> {
        Box::pin(self.write_unboxed(author, write, generation))
    }

    async fn write_unboxed(
        &self,
        author: &Principal,
        mut write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, Error> {
        self.check_accepted().await?;
        write.name = write
            .name
            .map(|name| format!("client {} {name}", credentials_of(author)));
        if let Change::Put(payload) = &write.change
            && let Some(upload) = payload.upload()
        {
            match self
                .driver
                .write(
                    Write {
                        name: Some(format!("upload {upload}")),
                        ..write.clone()
                    },
                    generation,
                )
                .await
            {
                Err(WriteError::Rejected(_)) => {}
                result => return result.map_err(|error| self.error_of(error)),
            }
        }
        match write
            .blob
            .filter(|_| write.name.is_none() && write.condition.needs_order())
        {
            Some(blob) => Box::pin(self.write_unnamed(author, blob, write, generation)).await,
            None => self
                .driver
                .write(write, generation)
                .await
                .map_err(|error| self.error_of(error)),
        }
    }

    async fn write_unnamed(
        &self,
        author: &Principal,
        blob: BlobId,
        write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, Error> {
        let fingerprint = fingerprint(author, &write);
        let named = |name: &str| Write {
            name: Some(name.to_owned()),
            ..write.clone()
        };
        if let Some(earlier) = self.undecided.take(blob, fingerprint) {
            match self.repeat(named(&earlier.name), generation).await {
                Ok(Some(written)) => return Ok(written),
                Ok(None) => {}
                Err(error) => {
                    let until = if error == WriteError::Undecided {
                        Instant::now() + MEMORY
                    } else {
                        earlier.until
                    };
                    self.undecided.remember(Undecided { until, ..earlier });
                    return Err(self.error_of(error));
                }
            }
        }
        let name = format!(
            "random {}",
            Uuid::from_bytes(clock::random_bytes().map_err(Error::internal)?)
        );
        let result = self.driver.write(named(&name), generation).await;
        if result == Err(WriteError::Undecided) {
            self.undecided.remember(Undecided {
                blob,
                fingerprint,
                name,
                until: Instant::now() + MEMORY,
            });
        }
        result.map_err(|error| self.error_of(error))
    }

    /// Submits a write under the name of an earlier request. Returns `None` if the answer may be
    /// outdated.
    async fn repeat(
        &self,
        write: Write,
        generation: Option<Generation>,
    ) -> Result<Option<Written>, WriteError> {
        let until = Instant::now() + REPEAT_TIMEOUT;
        let result = loop {
            match self.driver.write(write.clone(), generation).await {
                Err(WriteError::Unavailable(Unavailable::NoMajority)) if Instant::now() < until => {
                    tokio::time::sleep(RETRY).await
                }
                result => break result,
            }
        };
        match result {
            Ok(written) if written.is_repeat => {
                self.driver
                    .barrier(Barrier::Read)
                    .await
                    .map_err(WriteError::Unavailable)?;
                let record = self
                    .store
                    .blob(written.blob)
                    .map_err(WriteError::Store)?
                    .unwrap_or_default();
                Ok((record.winner().map(Version::id) == Some(written.version)).then_some(written))
            }
            Err(WriteError::Rejected(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    fn error_of(&self, error: WriteError) -> Error {
        // The disk may have become full since the upload began.
        let is_full =
            matches!(error, WriteError::Store(_)) && matches!(self.store.room_for(0), Ok(false));
        if is_full {
            Error::DiskFull
        } else {
            error.into()
        }
    }
}

/// Names the author's credentials in the same way at every node.
fn credentials_of(author: &Principal) -> String {
    match author {
        Principal::Issued(key) => key.id.to_string(),
        Principal::Admin | Principal::AdminSession => "admin".to_owned(),
        Principal::Root => "root".to_owned(),
        Principal::Anonymous
        | Principal::Everybody
        | Principal::Link(_)
        | Principal::Rejected(_) => "everybody".to_owned(),
    }
}

fn fingerprint(author: &Principal, write: &Write) -> blake3::Hash {
    blake3::hash(
        format!(
            "{} {} {:?}",
            credentials_of(author),
            write.change,
            write.condition
        )
        .as_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(blob: usize, fingerprint: &str) -> Undecided {
        let blob = BlobId(Uuid::from_u128(blob as u128));
        let until = Instant::now() + MEMORY;
        Undecided {
            blob,
            fingerprint: blake3::hash(fingerprint.as_bytes()),
            name: format!("name of {blob}"),
            until,
        }
    }

    fn take(
        requests: &UndecidedRequests,
        Undecided {
            blob, fingerprint, ..
        }: Undecided,
    ) -> Option<Undecided> {
        requests.take(blob, fingerprint)
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_goes_to_one_equal_request_within_ten_minutes() {
        let requests = UndecidedRequests::default();
        [1, 2]
            .into_iter()
            .for_each(|blob| requests.remember(request(blob, "a")));
        assert_eq!(
            [request(1, "b"), request(3, "a")].map(|other| take(&requests, other)),
            [None, None]
        );
        assert_eq!(
            [(); 2].map(|()| take(&requests, request(1, "a"))),
            [Some(request(1, "a")), None]
        );
        assert!(requests.has_blob(request(2, "a").blob));
        tokio::time::advance(MEMORY).await;
        assert!(!requests.has_blob(request(2, "a").blob));
        assert_eq!(take(&requests, request(2, "a")), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_request_is_forgotten_at_the_bound() {
        let requests = UndecidedRequests::default();
        (0..=MAX_UNDECIDED).for_each(|blob| requests.remember(request(blob, "a")));
        assert_eq!(
            [0, 1].map(|blob| take(&requests, request(blob, "a")).is_some()),
            [false, true]
        );
    }
}
