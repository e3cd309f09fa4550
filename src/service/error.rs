//! The error type that all APIs share, and its messages.
//!
//! Each error has a kind, a code and a message. An API maps the [`ErrorKind`] to an HTTP status.
//! The code is a stable identifier for programs. The message tells the user what happened and what
//! to do.
//!
//! A write that fails has changed nothing, unless the kind of its error is
//! [`ErrorKind::Undecided`].

use std::{fmt, io};

use gossip_cdn_protocol::io::{NoHolder, Unavailable, WriteError};
use gossip_cdn_protocol::log::message::MAX_BODY;
use gossip_cdn_protocol::model::blocks::MAX_BLOCKS;
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::grant::ledger::{
    LedgerError, MAX_COUNTING, MAX_CURRENT, MAX_INVITATIONS, MAX_REVOKED_TO_ISSUE,
};
use gossip_cdn_protocol::model::ids::NameError;
use gossip_cdn_protocol::model::layout::{LayoutError, NoPlace};
use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_protocol::{ContentHash, StoreError, VersionId};
use gossip_cdn_runtime::driver::Stopped;
use gossip_cdn_schema::access::consequences::Unconfirmed;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_server::write_queue::Shed;
use gossip_cdn_store::ListError;
use rustix::io::Errno;

use crate::auth::Denial;

/// Why a request failed.
#[derive(Debug)]
pub enum Error {
    /// The request breaks a rule. Has the code of the error, and a sentence that names the rule.
    Invalid(&'static str, String),
    /// The object's bucket name, key or headers are not valid.
    Object(ObjectError),
    /// The server to which this node was introduced is not a Gossip CDN node.
    NoNode {
        /// Its base URL.
        address: String,
        /// What is wrong with its response. Only the log gets this.
        cause: String,
    },
    /// The blob was never written, as far as this node knows.
    UnknownBlob,
    /// This node serves nothing at the path.
    UnknownPath,
    /// This node's owner has no bucket of that name.
    UnknownBucket,
    /// The bucket has no such key or folder.
    UnknownKey,
    /// That version was overwritten or never existed.
    UnknownVersion,
    /// The records whose blocks a write was to take over are gone. The writer must store the blocks
    /// again.
    SourceGone,
    /// The key has no multipart upload with that id.
    UnknownUpload,
    /// Something else does not exist. Has the code of the error, and a sentence.
    NotFound(&'static str, String),
    /// The request is refused for a reason that is no [`Denial`], such as a failed sign-in. Has the
    /// code of the error, and a sentence.
    Forbidden(&'static str, String),
    /// The blob was deleted by that version.
    Deleted(VersionId),
    /// The bucket still has objects.
    BucketNotEmpty,
    /// The settings of the bucket do not allow the request, as the sentence explains.
    BucketState(String),
    /// The state of the node does not allow the request. Has the code of the error, and a sentence.
    Conflict(&'static str, String),
    /// A change has consequences that its request neither names nor confirms.
    NeedsConsent(Box<Unconfirmed>),
    /// A precondition failed. Has the hash of the current payload, if there is one.
    Precondition(Option<ContentHash>),
    /// The body does not match the checksum of that name.
    Digest(String),
    /// A part of a multipart upload cannot be used, for the reason in the sentence.
    Part(String),
    /// The range is outside a payload of that size.
    Range(u64),
    /// The payload has more than that many bytes.
    TooLarge(u64),
    /// The message is too large.
    MessageTooLarge,
    /// The body has a content coding, which only an object in a bucket can keep.
    ContentCoding,
    /// The body arrived below the minimum rate.
    BodyStalled(ClientTimeout),
    /// The body ended early, for a reason that only the log gets.
    BodyCut(String),
    /// The disk has no space left for uploads.
    DiskFull,
    /// The network has no capacity for the upload.
    NoPlace(NoPlace),
    /// The client runs as many uploads as it may.
    TooManyUploads,
    /// More uploads arrive than this node can complete.
    Overloaded,
    /// Another limit is reached. Has the seconds after which to retry, and a sentence.
    Busy(u32, String),
    /// This node cannot order a write, or cannot tell what the latest state is.
    Unavailable(Unavailable),
    /// This node lacks a data key. Has a sentence that says which, and what to do.
    MissingKey(String),
    /// An ordered write may still take effect.
    Undecided,
    /// No other node stored the bytes of a write, so nothing was written.
    NoSecondCopy,
    /// A write into an eventual bucket, or at the only voter, is durable only at this node,
    /// although another node should have a copy.
    Unreplicated,
    /// The other nodes have no room for a write.
    NetworkFull,
    /// This node has no copy of the content, and no space to fetch one.
    NoRoom,
    /// No node that has the content could be reached.
    NoHolder,
    /// No member has the content any more.
    Lost,
    /// Some bytes of the content are damaged in all copies.
    Damaged,
    /// The content is only in the object store, which is failing.
    RemoteTierUnavailable,
    /// Only another owner can do that, as the sentence explains.
    OtherOwner(&'static str),
    /// This node is replacing its key.
    KeyTaken,
    /// No member of the network has admitted this node yet.
    NotAdmitted,
    /// This node was restored from a backup, and has not caught up with its network yet.
    Unconfirmed,
    /// This node has joined with an empty disk, and has not copied the records of its network yet.
    Unfilled,
    /// The network refuses this node.
    Refused,
    /// No member can call this node, so none could fetch the files that are uploaded to it.
    Unreachable,
    /// This node is stopping.
    Stopped,
    /// The store has failed.
    Store(StoreError),
    /// A bug or a failure of the operating system, with a reason that only the log gets.
    Internal(String),
    /// The client may not do that.
    Denied(Denial),
    /// The quota of a key or a bucket does not allow the request. Has the code of the error, and a
    /// sentence.
    Quota(&'static str, String),
    /// The disk has failed.
    Disk(io::Error),
}

/// The class of an [`Error`]: as much as an API needs in order to choose its status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is malformed.
    Invalid,
    /// The object's name or headers break that rule.
    InvalidObject(ObjectError),
    /// A part of a multipart upload cannot be used.
    InvalidPart,
    /// The body does not match its checksum.
    Digest,
    /// The body ended early.
    IncompleteBody,
    /// The body has a content coding that cannot be stored.
    UnsupportedCoding,
    /// The body arrived too slowly.
    Timeout,
    /// The body is too large.
    TooLarge,
    /// The request needs a valid credential.
    Unauthenticated,
    /// The client may not do this.
    Forbidden,
    /// The quota of a key or a bucket does not allow the write.
    QuotaExceeded,
    /// The resource does not exist.
    NotFound,
    /// The bucket does not exist.
    UnknownBucket,
    /// The multipart upload does not exist.
    UnknownUpload,
    /// The blob was deleted by that version.
    Deleted(VersionId),
    /// The state of the node does not allow the request.
    Conflict,
    /// The bucket still has objects.
    BucketNotEmpty,
    /// The settings of the bucket do not allow the request.
    BucketState,
    /// A precondition failed. Has the hash of the current payload, if there is one.
    Precondition(Option<ContentHash>),
    /// The range is outside a payload of that size.
    Range(u64),
    /// There is no space for the upload.
    Full,
    /// A limit is reached: slow down, and retry after that many seconds.
    Busy(u32),
    /// Too many logins have failed: retry after that many seconds.
    Throttled(u32),
    /// The node cannot do it now: retry after that many seconds.
    Unavailable(u32),
    /// The write may or may not take effect.
    Undecided,
    /// The node has failed.
    Internal,
}

impl Error {
    /// Converts the I/O error of a write. A full disk becomes [`Error::DiskFull`].
    pub fn of_disk(error: io::Error) -> Self {
        if matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        ) {
            Self::DiskFull
        } else {
            Self::Disk(error)
        }
    }

    /// Creates an internal error. `reason` goes to the log, and not to the client.
    pub fn internal(reason: impl fmt::Display) -> Self {
        Self::Internal(reason.to_string())
    }

    /// Returns the message for the client.
    pub fn message(&self) -> String {
        let (_kind, _code, message) = self.describe();
        message
    }

    /// Returns what the client is told: the kind of the error, its stable code, and its message.
    #[expect(clippy::too_many_lines, reason = "one table with a row for each error")]
    pub fn describe(&self) -> (ErrorKind, &'static str, String) {
        match self {
            Self::Invalid(code, why) => (ErrorKind::Invalid, *code, why.clone()),
            Self::Object(why) => (
                ErrorKind::InvalidObject(*why),
                "bad-object",
                format!("Nothing was written: {why}."),
            ),
            Self::NoNode { address, .. } => (
                ErrorKind::Invalid,
                "no-node",
                format!("The server at {address} is not a Gossip CDN node."),
            ),
            Self::UnknownBlob => (
                ErrorKind::NotFound,
                "unknown-blob",
                "No blob with that id was found on this node.".into(),
            ),
            Self::UnknownPath => (
                ErrorKind::NotFound,
                "not-found",
                "There is nothing at this path.".into(),
            ),
            Self::UnknownBucket => (
                ErrorKind::UnknownBucket,
                "unknown-bucket",
                "There is no bucket of that name; `gossip-cdn bucket ls` lists them.".into(),
            ),
            Self::UnknownKey => (
                ErrorKind::NotFound,
                "unknown-key",
                "This bucket has no file or folder of that name.".into(),
            ),
            Self::SourceGone => (
                ErrorKind::Busy(1),
                "source-gone",
                "The blocks that this write needs were released meanwhile; nothing was written. \
                 Try again."
                    .into(),
            ),
            Self::UnknownVersion => (
                ErrorKind::NotFound,
                "unknown-version",
                "That version was replaced, is a deletion marker, or never existed; \
                 /blobs/{id}/versions lists the current versions."
                    .into(),
            ),
            Self::UnknownUpload => (
                ErrorKind::UnknownUpload,
                "unknown-upload",
                "No multipart upload with that id exists for this key. It may have been completed \
                 or aborted, have expired after a week of inactivity, or have ended with its \
                 bucket or its node."
                    .into(),
            ),
            Self::Forbidden(code, why) => (ErrorKind::Forbidden, *code, why.clone()),
            Self::NotFound(code, what) => (ErrorKind::NotFound, *code, what.clone()),
            Self::Deleted(version) => (
                ErrorKind::Deleted(*version),
                "deleted",
                format!("The blob was deleted by version {version}."),
            ),
            Self::BucketNotEmpty => (
                ErrorKind::BucketNotEmpty,
                "bucket-not-empty",
                "This bucket is not empty. Delete its objects first, or use `gossip-cdn bucket rm \
                 --recursive`. Earlier versions must expire, or be deleted by an S3 client."
                    .into(),
            ),
            Self::BucketState(why) => (ErrorKind::BucketState, "bucket-state", why.clone()),
            Self::Conflict(code, why) => (ErrorKind::Conflict, *code, why.clone()),
            Self::NeedsConsent(list) => (ErrorKind::Conflict, "unconfirmed", list.explain()),
            Self::Precondition(current) => (
                ErrorKind::Precondition(*current),
                "precondition",
                "The precondition failed. The ETag header, if there is one, identifies the \
                 current content."
                    .into(),
            ),
            Self::Digest(name) => (
                ErrorKind::Digest,
                "digest-mismatch",
                format!("The body does not match the checksum in {name}; nothing was written."),
            ),
            Self::Part(why) => (ErrorKind::InvalidPart, "bad-part", why.clone()),
            Self::Range(size) => (
                ErrorKind::Range(*size),
                "range",
                format!("The requested range is outside the file, which has {size} bytes."),
            ),
            Self::TooLarge(limit) => (
                ErrorKind::TooLarge,
                "too-large",
                format!(
                    "The upload is larger than {limit} bytes, the limit of this node (--max-blob)."
                ),
            ),
            Self::MessageTooLarge => (
                ErrorKind::TooLarge,
                "too-large",
                format!(
                    "A message may have at most {MAX_BODY} bytes; upload larger content as a blob."
                ),
            ),
            Self::ContentCoding => (
                ErrorKind::UnsupportedCoding,
                "content-coding",
                "Content-Encoding is only supported for objects in buckets; send the body without \
                 encoding."
                    .into(),
            ),
            Self::BodyStalled(limits) => (
                ErrorKind::Timeout,
                "body-stalled",
                format!("The request body arrived too slowly ({limits}); nothing was written."),
            ),
            Self::BodyCut(_) => (
                ErrorKind::IncompleteBody,
                "body-cut",
                "The request body ended early; nothing was written.".into(),
            ),
            Self::DiskFull => (
                ErrorKind::Full,
                "disk-full",
                "This node is out of space: its disk is nearly full, or its --space limit is \
                 reached. Downloads and deletes still work."
                    .into(),
            ),
            Self::NoPlace(why) => (ErrorKind::Full, "no-place", why.to_string()),
            Self::TooManyUploads => (
                ErrorKind::Busy(1),
                "too-many-uploads",
                "This client has used up its share of the node's limit on concurrent uploads \
                 (--max-uploads); try again later."
                    .into(),
            ),
            Self::Overloaded => (
                ErrorKind::Busy(1),
                "overloaded",
                "More uploads arrive than this node can complete; nothing was written. Try again \
                 later, or with fewer uploads at once."
                    .into(),
            ),
            Self::Busy(seconds, why) => (ErrorKind::Busy(*seconds), "busy", why.clone()),
            Self::Unavailable(why) => describe_unavailable(*why),
            Self::MissingKey(why) => (ErrorKind::Unavailable(5), "missing-key", why.clone()),
            Self::Undecided => (
                ErrorKind::Undecided,
                "undecided",
                "The outcome of this write is not known yet; it may still take effect. Repeat the \
                 request, with the same Idempotency-Key if it had one, to learn the result. If \
                 this continues, run `gossip-cdn doctor`."
                    .into(),
            ),
            Self::NoSecondCopy => (
                ErrorKind::Unavailable(1),
                "no-second-copy",
                "This request changed nothing, because no other node has confirmed a copy in \
                 time. Try again, or run `gossip-cdn doctor` to find the cause. To accept writes \
                 on one disk, run `gossip-cdn data settings copies=1`."
                    .into(),
            ),
            Self::Unreplicated => (
                ErrorKind::Undecided,
                "unreplicated",
                "The upload is stored on this node, but no other node has confirmed a copy in \
                 time. Repeat the request."
                    .into(),
            ),
            Self::NetworkFull => (
                ErrorKind::Full,
                "network-full",
                "Nothing was written, because no other node has room for a second copy, or most \
                 voting nodes are out of space. Delete something or add space; `gossip-cdn \
                 doctor` shows which nodes are full."
                    .into(),
            ),
            Self::NoRoom => (
                ErrorKind::Unavailable(60),
                "no-room",
                "This node has no readable copy of the file and no disk space to fetch one; \
                 download it from another node."
                    .into(),
            ),
            Self::NoHolder => (
                ErrorKind::Unavailable(2),
                "no-holder",
                "This node has no copy of the file and cannot reach a node that has one; try \
                 again later. `gossip-cdn ls --lost` lists the files that no live node has."
                    .into(),
            ),
            Self::Lost => (
                ErrorKind::Unavailable(60),
                "lost",
                "The content of this file is lost: no node of the network has a copy. Upload it \
                 again, or delete it. `gossip-cdn ls --lost` lists all such files, and \
                 `gossip-cdn trash restore --lost` looks for their older versions."
                    .into(),
            ),
            Self::Damaged => (
                ErrorKind::Unavailable(60),
                "damaged",
                "A part of this file is damaged in all its copies. The nodes keep these copies, \
                 serve the ranges that they can verify, and keep trying to repair them. Uploading \
                 the same content again repairs the file."
                    .into(),
            ),
            Self::RemoteTierUnavailable => (
                ErrorKind::Unavailable(5),
                "object-store",
                "The file cannot be read from this node's external object store; try again later."
                    .into(),
            ),
            Self::OtherOwner(why) => (ErrorKind::Forbidden, "other-owner", (*why).to_owned()),
            Self::KeyTaken => (
                ErrorKind::Unavailable(1),
                "key-taken",
                "This node is replacing its identity key, because another node uses the same key \
                 or the data folder is an old copy. Nothing was written; try again."
                    .into(),
            ),
            Self::NotAdmitted => (
                ErrorKind::Unavailable(1),
                Unreadiness::NotAdmittedYet.code(),
                "No member of the network has admitted this node yet, so it accepts no writes. \
                 Check that its peers, or the node that made its invitation, are running and \
                 reachable."
                    .into(),
            ),
            Self::Unreachable => (
                ErrorKind::Unavailable(10),
                Unreadiness::Unreachable.code(),
                "No other node can connect to this one, so it accepts no writes: they could not \
                 be copied. Use another node, and run `gossip-cdn doctor` here."
                    .into(),
            ),
            Self::Unfilled => (
                ErrorKind::Unavailable(1),
                Unreadiness::CatchingUp.code(),
                "This node is new, and has not copied the records of its network yet; try again \
                 later, or use another node."
                    .into(),
            ),
            Self::Unconfirmed => (
                ErrorKind::Unavailable(1),
                Unreadiness::Restored.code(),
                "This node was restored from a backup, and has not caught up with a majority of \
                 the voting nodes yet. If this continues, run `gossip-cdn doctor` at this node."
                    .into(),
            ),
            Self::Refused => (
                ErrorKind::Unavailable(60),
                Unreadiness::Refused.code(),
                "The network refuses this node, so it accepts no writes, and its data may be \
                 outdated. Use another node, and run `gossip-cdn doctor` at this one for the \
                 reason."
                    .into(),
            ),
            Self::Stopped => (
                ErrorKind::Unavailable(5),
                Unreadiness::Stopping.code(),
                "This node is stopping.".into(),
            ),
            Self::Store(_) => (
                ErrorKind::Unavailable(5),
                "storage",
                "This node's storage failed and is being reopened; try again later. See /healthz \
                 for the reason."
                    .into(),
            ),
            Self::Internal(_) => (
                ErrorKind::Internal,
                "internal",
                "An internal error occurred. For details, search the node's log for the request \
                 id."
                .into(),
            ),
            Self::Denied(denial) => denial.describe(),
            Self::Quota(code, why) => (ErrorKind::QuotaExceeded, *code, why.clone()),
            Self::Disk(error) => describe_disk_error(error),
        }
    }

    /// Returns the details that go to the log and not to the client, if the error has any.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a new error has no private details unless it is listed here"
    )]
    pub fn cause(&self) -> Option<&dyn fmt::Display> {
        match self {
            Self::BodyCut(cause) | Self::Internal(cause) | Self::NoNode { cause, .. } => {
                Some(cause)
            }
            Self::Store(cause) => Some(cause),
            Self::Disk(cause) => Some(cause),
            _ => None,
        }
    }
}

/// Returns the kind, the code and the message of [`Error::Disk`].
fn describe_disk_error(error: &io::Error) -> (ErrorKind, &'static str, String) {
    let errno = Errno::from_io_error(error);
    if matches!(errno, Some(Errno::MFILE | Errno::NFILE)) {
        let message = "This node has reached the system's limit of open files; try again later.";
        return (
            ErrorKind::Unavailable(5),
            "too-many-open-files",
            message.into(),
        );
    }
    if error.kind() == io::ErrorKind::ResourceBusy {
        let message =
            "This node cannot use its disk at the moment. Try again, or use another node.";
        return (ErrorKind::Unavailable(5), "disk-offline", message.into());
    }
    let message = "A disk operation failed on this node. For details, search the node's log for \
                   the request id.";
    (ErrorKind::Internal, "storage", message.into())
}

/// Returns the kind, the code and the message of [`Error::Unavailable`].
fn describe_unavailable(why: Unavailable) -> (ErrorKind, &'static str, String) {
    let (retry_seconds, code, sentence) = match why {
        Unavailable::NoMajority => (
            1,
            Unreadiness::NoMajority.code(),
            "This node cannot reach a majority of the voting nodes, which strong buckets and \
             conditional writes require. Try again later or on another node, or run `gossip-cdn \
             doctor`. If most nodes are lost for good, run `gossip-cdn data recover`.",
        ),
        Unavailable::NoLog => (
            5,
            "no-history",
            "This network has not chosen its voting nodes yet, which strong buckets and \
             conditional writes require. If this continues, run `gossip-cdn data recover` on one \
             node.",
        ),
        Unavailable::Superseded => (
            5,
            "other-history",
            "This node belongs to another history than the rest of its network. Use another node, \
             or run `gossip-cdn doctor`, which shows the `gossip-cdn message adopt` command for \
             this one.",
        ),
        Unavailable::CatchingUp => (
            1,
            Unreadiness::CatchingUp.code(),
            "This node is catching up with the others. Try again soon, or on another node.",
        ),
        Unavailable::DiskFull => (
            5,
            Unreadiness::BehindFullDisk.code(),
            "This node's disk is too full to follow the latest writes. Use another node, or free \
             some space on this one.",
        ),
        Unavailable::Busy => {
            return (
                ErrorKind::Busy(1),
                "busy",
                "Too many requests are waiting for other nodes; try again later.".into(),
            );
        }
        Unavailable::Stopping => return Error::Stopped.describe(),
    };
    (
        ErrorKind::Unavailable(retry_seconds),
        code,
        format!("{sentence} This request changed nothing."),
    )
}

impl From<Unavailable> for Error {
    fn from(why: Unavailable) -> Self {
        Self::Unavailable(why)
    }
}

impl From<Denial> for Error {
    fn from(denial: Denial) -> Self {
        Self::Denied(denial)
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<NoHolder> for Error {
    fn from(NoHolder: NoHolder) -> Self {
        Self::NoHolder
    }
}

impl From<LedgerError> for Error {
    fn from(error: LedgerError) -> Self {
        match error {
            LedgerError::TooManyKeys => Self::Conflict(
                "too-many-keys",
                format!(
                    "No more keys can be issued: the limit is {MAX_CURRENT} keys in use and \
                     {MAX_REVOKED_TO_ISSUE} revoked ones. Revoke keys that you no longer need, or \
                     use an existing key."
                ),
            ),
            LedgerError::TooManyLinks => Self::Conflict(
                "too-many-links",
                "Too many unexpired links are already revoked. Ask an administrator to revoke \
                 this link, or the key that created it."
                    .to_owned(),
            ),
            LedgerError::TooManyInvitations => Self::Conflict(
                "too-many-invitations",
                format!(
                    "There are {MAX_INVITATIONS} unexpired invitations. `gossip-cdn access` lists \
                     them, and `gossip-cdn member uninvite` revokes one."
                ),
            ),
            LedgerError::Rotated => Self::Conflict(
                "key-rotated",
                "This key has a successor already, which `gossip-cdn key ls` shows. Rotate that \
                 one."
                    .to_owned(),
            ),
            LedgerError::EndedSecret => Self::Conflict(
                "revoked-secret",
                "This secret was revoked or replaced, and whoever knows it would get access \
                 again. Choose a new secret."
                    .to_owned(),
            ),
            LedgerError::Unknown => Self::NotFound(
                "unknown-access-key",
                "This node does not know any access key with that id. `gossip-cdn key ls` lists \
                 the keys."
                    .to_owned(),
            ),
            LedgerError::Spent(left) => Self::Quota(
                "key-spent",
                format!(
                    "This write, including its metadata, exceeds the key's remaining quota of \
                     {left} bytes; nothing was written. Ask for a new key."
                ),
            ),
            LedgerError::TooManyNodes => Self::Quota(
                "key-spread",
                format!(
                    "A key with an upload quota can be used on at most {MAX_COUNTING} nodes. Use \
                     a node where it has been used before."
                ),
            ),
            LedgerError::Store(error) => Self::Store(error),
        }
    }
}

impl From<LayoutError> for Error {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::Guest => Self::OtherOwner(
                "Only nodes of the founder (the owner who created the network) can change its \
                 settings.",
            ),
            LayoutError::AllCopies => Self::Invalid(
                "all-copies",
                "A node cannot be drained while the network has copies=all. Set a number first: \
                 `gossip-cdn data settings copies=3`."
                    .to_owned(),
            ),
            LayoutError::Code(why) => Self::Invalid(
                "code-does-not-fit",
                format!("The settings were not changed: {why}."),
            ),
            LayoutError::Needed(why) => Self::Invalid(
                "code-does-not-fit",
                format!("This node cannot be drained: {why}."),
            ),
            LayoutError::Stopped => Self::Stopped,
        }
    }
}

impl From<NameError> for Error {
    fn from(name: NameError) -> Self {
        Self::Invalid("bad-name", format!("{name}."))
    }
}

impl From<ListError> for Error {
    fn from(error: ListError) -> Self {
        match error {
            ListError::InvalidCursor => Self::Invalid(
                "bad-cursor",
                "The pagination cursor is not valid for this listing.".to_owned(),
            ),
            ListError::NoIndex => Self::Invalid("bad-query", format!("{error}.")),
            ListError::Store(error) => Self::Store(error),
        }
    }
}

impl From<Stopped> for Error {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let invalid = |code, message: &str| Self::Invalid(code, message.to_owned());
        match rejection {
            Rejection::Unexpected(winner) => Self::Precondition(winner),
            Rejection::Unknown => Self::UnknownBlob,
            Rejection::Deleted(version) => Self::Deleted(version),
            Rejection::NoSuchVersion => Self::UnknownVersion,
            Rejection::SourceGone => Self::SourceGone,
            Rejection::Exists => Denial::Exists.into(),
            Rejection::NoBucket => Self::UnknownBucket,
            Rejection::BucketNotEmpty => Self::BucketNotEmpty,
            Rejection::Locked => Denial::Locked.into(),
            Rejection::Archived => invalid(
                "archived",
                "This GUID names an earlier version of an object. Change it through its key and \
                 version id.",
            ),
            Rejection::MetadataTooLarge => Self::Object(ObjectError::HeadersTooLarge),
            Rejection::NoRoom => Self::NetworkFull,
            Rejection::StampsExhausted => invalid(
                "stamps-exhausted",
                "This blob has reached the highest possible version timestamp; upload it under \
                 another id.",
            ),
            Rejection::ClockTooLong => invalid(
                "history-too-long",
                "This blob has been written by more nodes than its vector clock can track; upload \
                 it under another id.",
            ),
        }
    }
}

impl From<Shed> for Error {
    fn from(why: Shed) -> Self {
        match why {
            Shed::NoSlot => Self::TooManyUploads,
            Shed::Overload | Shed::Abandoned => Self::Overloaded,
        }
    }
}

impl From<gossip_cdn_blocks::Error> for Error {
    fn from(error: gossip_cdn_blocks::Error) -> Self {
        use gossip_cdn_blocks::Error as Blocks;
        match error {
            Blocks::NoHolder => Self::NoHolder,
            Blocks::NoRoom => Self::NoRoom,
            Blocks::RemoteTierUnavailable => Self::RemoteTierUnavailable,
            // An undecided write here is that of a hidden part. The client's own write comes later,
            // so it has certainly had no effect.
            Blocks::NoSecondCopy | Blocks::Write(WriteError::Undecided) => Self::NoSecondCopy,
            Blocks::TooManyBlocks => Self::Part(format!(
                "A file may have at most {MAX_BLOCKS} blocks, or two thirds as many if it is \
                 encrypted. Upload fewer and larger parts."
            )),
            Blocks::Offloading => Self::Busy(
                1,
                "This node's disk is full of uploads that it is still copying to its object \
                 store; try again later."
                    .into(),
            ),
            Blocks::Shed(why) => why.into(),
            Blocks::Write(error) => error.into(),
            Blocks::Disk(error) => Self::of_disk(error),
            Blocks::Key(error) => error.into(),
            Blocks::Store(error) => error.into(),
            Blocks::Stopped => Self::Stopped,
        }
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Rejected(rejection) => rejection.into(),
            WriteError::NoPlace(why) => Self::NoPlace(why),
            WriteError::NotHere(_) => Self::NoHolder,
            WriteError::Object(error) => Self::Object(error),
            WriteError::NoRoom => Self::NetworkFull,
            WriteError::NoSecondCopy => Self::NoSecondCopy,
            WriteError::Unavailable(why) => Self::Unavailable(why),
            WriteError::Undecided => Self::Undecided,
            WriteError::Busy => Self::Busy(
                1,
                "Too many writes are waiting for the disk; try again later.".to_owned(),
            ),
            WriteError::OtherOwner => Self::OtherOwner(
                "This GUID belongs to another owner, and only that owner's nodes can replace or \
                 delete it.",
            ),
            WriteError::KeyTaken => Self::KeyTaken,
            WriteError::Store(error) => Self::Store(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_out_of_open_files_is_temporary_and_a_broken_disk_is_not() {
        let kind = |errno: Errno| Error::Disk(errno.into()).describe().0;
        assert_eq!(
            [Errno::MFILE, Errno::IO].map(kind),
            [ErrorKind::Unavailable(5), ErrorKind::Internal]
        );
    }
}
