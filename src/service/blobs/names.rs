//! Chooses the name of a write, which is its idempotency key. All attempts with one name take
//! effect at most once, and get the same answer.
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
use crate::auth::{Identity, Principal};

/// How long an undecided request is remembered. Clients give up their retries sooner.
const REMEMBER_FOR: Duration = Duration::from_mins(10);
/// How long the repeat of an undecided request waits for a majority. Rust's `object_store` makes
/// its ten retries within a few seconds if each fails at once.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two attempts of such a repeat.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The maximum number of undecided requests that are remembered. Beyond that, the oldest is
/// forgotten.
const MAX_UNDECIDED: usize = 4096;

/// The requests that their clients did not name, and whose answer was "undecided".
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
    /// Returns whether an undecided request for the blob is remembered, so that a new write may be
    /// its repeat.
    pub(super) fn has_blob(&self, blob: BlobId) -> bool {
        self.0
            .lock()
            .iter()
            .any(|request| request.blob == blob && request.until > Instant::now())
    }

    /// Removes and returns the oldest request with that blob and fingerprint whose outcome is still
    /// unknown. Removing it ensures that only one retry at a time reuses its idempotency key.
    fn take(&self, blob: BlobId, fingerprint: blake3::Hash) -> Option<Undecided> {
        let mut requests = self.0.lock();
        let now = Instant::now();
        requests.retain(|request| request.until > now);
        let index = requests
            .iter()
            .position(|request| request.blob == blob && request.fingerprint == fingerprint)?;
        requests.remove(index)
    }

    /// Adds a request, and forgets the oldest one if the queue is full.
    fn remember(&self, request: Undecided) {
        let mut requests = self.0.lock();
        if requests.len() == MAX_UNDECIDED {
            requests.pop_front();
        }
        requests.push_back(request);
    }
}

impl Blobs {
    /// Submits a write to the core, under a name that makes retries safe. `write.name` is the name
    /// that the client has chosen, if any. The digests of an encrypted file are in plain form in
    /// `write` and in the result. See [`gossip_cdn_runtime::driver::Handle::write`] for
    /// `generation`.
    pub(crate) fn write<'a>(
        &'a self,
        author: &'a Principal,
        write: Write,
        generation: Option<Generation>,
    ) -> BoxFuture<'a, Result<Written, Error>> {
        Box::pin(self.write_unboxed(author, write, generation))
    }

    /// Encrypts what the core must not see, submits the write, and decrypts its result.
    async fn write_unboxed(
        &self,
        author: &Principal,
        mut write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, Error> {
        let encryption = &self.encryption;
        let blob = write.blob;
        if let Some(blob) = blob {
            encryption.encrypt_change(blob, &mut write.change)?;
            encryption.add_keyed_tags(blob, &mut write.condition)?;
        }
        // If the write is a delete, the audit trail records it.
        let audited_delete = self.watch_delete(author, &write);
        let result = self.write_named(author, write, generation).await;
        audited_delete.finish(&result);
        let mut written = result.map_err(|error| match blob {
            Some(blob) => encryption.decrypt_error(blob, error),
            None => error,
        })?;
        if let Some(payload) = &mut written.payload
            && payload.is_encrypted()
        {
            *payload = encryption.decrypt_if_possible(written.blob, payload);
        }
        Ok(written)
    }

    /// Chooses the name of a write, which is its idempotency key, and submits the write under that
    /// name. The log answers all requests of one name with the same verdict.
    async fn write_named(
        &self,
        author: &Principal,
        mut write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, Error> {
        self.check_accepted().await?;
        // With the credentials in the name, clients cannot take each other's names.
        if let Some(name) = &mut write.name {
            *name = format!("client {} {name}", credentials_of(author));
        }

        // The completion of a multipart upload is named after the upload.
        if let Change::Put(payload) = &write.change
            && let Some(upload) = payload.upload()
        {
            let completion = with_name(&write, format!("upload {upload}"));
            match self.driver.write(completion, generation).await {
                // The log may be repeating its rejection of an earlier completion, so go on below,
                // without that name.
                Err(WriteError::Rejected(_)) => {}
                result => return result.map_err(|error| self.write_error(error)),
            }
        }

        if let Some(blob) = write.blob
            && write.name.is_none()
            && write.condition.needs_order()
        {
            return Box::pin(self.write_unnamed(author, blob, write, generation)).await;
        }
        let result = self.driver.write(write, generation).await;
        result.map_err(|error| self.write_error(error))
    }

    /// Submits a conditional write for which the client has sent no name (idempotency key).
    ///
    /// If an equal request has ended with an unknown outcome ("undecided"), this one is probably
    /// its retry, and reuses its name. Otherwise the write gets a random name, which is remembered
    /// in case its own outcome is unknown.
    async fn write_unnamed(
        &self,
        author: &Principal,
        blob: BlobId,
        write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, Error> {
        let fingerprint = fingerprint(author, &write);
        if let Some(mut earlier) = self.undecided.take(blob, fingerprint) {
            let retry = with_name(&write, earlier.name.clone());
            match self.repeat(retry, generation).await {
                Ok(Some(written)) => return Ok(written),
                Ok(None) => {} // The old answer may be outdated, so use a new name.
                Err(error) => {
                    // The earlier request is still open, so keep its name for the next retry.
                    if error == WriteError::Undecided {
                        earlier.until = Instant::now() + REMEMBER_FOR;
                    }
                    self.undecided.remember(earlier);
                    return Err(self.write_error(error));
                }
            }
        }

        let random = clock::random_bytes().map_err(Error::internal)?;
        let name = format!("random {}", Uuid::from_bytes(random));
        let first_attempt = with_name(&write, name.clone());
        let result = self.driver.write(first_attempt, generation).await;
        if result == Err(WriteError::Undecided) {
            self.undecided.remember(Undecided {
                blob,
                fingerprint,
                name,
                until: Instant::now() + REMEMBER_FOR,
            });
        }
        result.map_err(|error| self.write_error(error))
    }

    /// Submits a write under the name (idempotency key) of an earlier request whose outcome is
    /// unknown, and waits a while for a majority.
    ///
    /// The log answers a known name with its earlier verdict. Returns `None` if that answer may be
    /// outdated: it is a rejection, or names a version that has been replaced since.
    async fn repeat(
        &self,
        write: Write,
        generation: Option<Generation>,
    ) -> Result<Option<Written>, WriteError> {
        let deadline = Instant::now() + REPEAT_TIMEOUT;
        let written = loop {
            match self.driver.write(write.clone(), generation).await {
                Ok(written) => break written,
                Err(WriteError::Unavailable(Unavailable::NoMajority))
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(WriteError::Rejected(_)) => return Ok(None),
                Err(error) => return Err(error),
            }
        };
        if !written.is_repeat {
            return Ok(Some(written));
        }

        self.driver
            .barrier(Barrier::Read)
            .await
            .map_err(WriteError::Unavailable)?;
        let record = self
            .store
            .blob(written.blob)
            .map_err(WriteError::Store)?
            .unwrap_or_default();
        let is_still_current = record.winner().map(Version::id) == Some(written.version);
        Ok(is_still_current.then_some(written))
    }

    /// Converts the core's error for a write. A failure of the store is reported as a full disk if
    /// the disk has no room.
    fn write_error(&self, error: WriteError) -> Error {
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

/// Returns a name for the author's credentials that is the same at every node.
fn credentials_of(author: &Principal) -> String {
    match &author.identity {
        Identity::Issued(key) => key.id.to_string(),
        Identity::Subject(subject) => subject.name.clone(),
        Identity::Admin | Identity::AdminSession => "admin".to_owned(),
        Identity::Root => "root".to_owned(),
        Identity::Anonymous | Identity::Everybody | Identity::Link(_) | Identity::Rejected(_) => {
            "everybody".to_owned()
        }
    }
}

/// Hashes the credentials, the change and the condition of a write, to recognize its retry.
fn fingerprint(author: &Principal, write: &Write) -> blake3::Hash {
    let credentials = credentials_of(author);
    let text = format!("{credentials} {} {:?}", write.change, write.condition);
    blake3::hash(text.as_bytes())
}

/// Returns a copy of `write` with another name.
fn with_name(write: &Write, name: String) -> Write {
    Write {
        name: Some(name),
        ..write.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(blob: usize, fingerprint: &str) -> Undecided {
        let blob = BlobId(Uuid::from_u128(blob as u128));
        let until = Instant::now() + REMEMBER_FOR;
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
        for blob in [1, 2] {
            requests.remember(request(blob, "a"));
        }
        assert_eq!(
            [request(1, "b"), request(3, "a")].map(|other| take(&requests, other)),
            [None, None]
        );
        assert_eq!(
            [(); 2].map(|()| take(&requests, request(1, "a"))),
            [Some(request(1, "a")), None]
        );
        assert!(requests.has_blob(request(2, "a").blob));
        tokio::time::advance(REMEMBER_FOR).await;
        assert!(!requests.has_blob(request(2, "a").blob));
        assert_eq!(take(&requests, request(2, "a")), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_request_is_forgotten_at_the_bound() {
        let requests = UndecidedRequests::default();
        for blob in 0..=MAX_UNDECIDED {
            requests.remember(request(blob, "a"));
        }
        assert_eq!(
            [0, 1].map(|blob| take(&requests, request(blob, "a")).is_some()),
            [false, true]
        );
    }
}
