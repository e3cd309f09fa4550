//! Faults of the public routes. Only this module knows which fault gets which status.

use std::io;

use actix_web::http::StatusCode;
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::grant::ledger::{LedgerFault, MAX_COUNTING, MAX_CURRENT};
use gossip_cdn_protocol::grant::{Invalid, Right};
use gossip_cdn_protocol::history::message::{MAX_BODY, MessageId};
use gossip_cdn_protocol::ids::BadName;
use gossip_cdn_protocol::io::{AdoptFault, ForgetFault, SayFault, WriteFault};
use gossip_cdn_protocol::placement::NoPlace;
use gossip_cdn_protocol::placement::layout::LayoutFault;
use gossip_cdn_protocol::{ContentHash, NodeId, StoreFault, VersionId};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_store::ListFault;
use rustix::io::Errno;

use super::Context;
use super::auth::Denial;
use crate::blobs;
use crate::buckets::BucketFault;
use gossip_cdn_runtime::driver::Stopped;
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_server::body::{Body, GivenUp};
use gossip_cdn_server::timeout::Patience;

/// Why a request is not done.
#[derive(Debug)]
pub enum Fault {
    /// A name in the path or the query is malformed.
    BadName(BadName),
    /// Something else in the request breaks a rule; the text says which.
    Bad(&'static str, String),
    /// That blob was never written, as far as this node knows.
    Unknown,
    /// The path leads to no route, and to no bucket that this node shows.
    UnknownPath,
    /// This node's owner has no bucket of that name.
    UnknownBucket,
    /// The bucket has no such key or folder.
    UnknownKey,
    /// The bucket has objects.
    BucketNotEmpty,
    /// The own host name of a bucket takes no changes.
    OnlyRead,
    /// Too many archives are being written.
    TooManyZips,
    /// The name at the end of the link is not the blob's file name.
    OtherName,
    /// That version is deleted: it is a tombstone.
    Deleted(VersionId),
    /// That version is not live.
    NoSuchVersion,
    /// A precondition does not hold; with the winner's payload, if there is one.
    Condition(Option<ContentHash>),
    /// The body does not have the digest that the client sent.
    Digest,
    /// The range has no byte of the payload; with the payload's size.
    Range(u64),
    /// A body larger than this many bytes.
    TooLarge(u64),
    /// The message is too large.
    MessageTooLarge,
    /// No message of that name is known here.
    UnknownMessage(MessageId),
    /// This node met no node of that history.
    UnknownHistory(uuid::Uuid),
    /// This node left that history and cannot join it again: its numbers there are taken.
    LeftHistory(uuid::Uuid),
    /// Too many messages wait to be delivered, or the node is just joining a history.
    NoMessages(String),
    /// The body has a content coding, but bytes are stored without one.
    Coding,
    /// The disk has no room left except the reserve.
    DiskFull,
    /// The network has no place for the upload.
    NoPlace(NoPlace),
    /// Too many uploads are running.
    TooManyUploads,
    /// Too many writes wait for the disk.
    Busy,
    /// No majority could be asked to decide a conditional write.
    NoMajority,
    /// A write is durable on this node only, although another node would keep it.
    NoSecondCopy,
    /// A conditional write may still succeed.
    Undecided,
    /// The body came more slowly than this patience allows.
    BodyStalled(Patience),
    /// The body ended early.
    BodyCut(String),
    /// The payload is not here, and there is no room to fetch it.
    NoRoom,
    /// No holder of the payload could be reached.
    NoHolder,
    /// The payload is only in the object store, which fails.
    VaultAway,
    /// The client may not do that.
    Denied(Denial),
    /// A token was not issued, revoked or charged.
    Ledger(LedgerFault),
    /// An open network has neither tokens nor shared links.
    OpenNetwork,
    /// No member of that id is known.
    UnknownMember(NodeId),
    /// The member is alive or suspect, so it cannot be forgotten.
    LiveMember(NodeId),
    /// This node cannot forget itself.
    Itself,
    /// This node does not have the key of an owner in a closed network.
    NoOwnerKey,
    /// Only another owner can do that, as the text explains.
    OtherOwner(&'static str),
    /// The node at that address refused this one.
    OtherCluster(String),
    /// This node is taking another key.
    KeyTaken,
    /// This node is stopping.
    Stopped,
    /// The store fails.
    Store(StoreFault),
    /// The disk fails.
    Disk(io::Error),
}

impl Fault {
    /// Why a member is not forgotten.
    pub(super) fn of_forgetting(fault: ForgetFault, member: NodeId) -> Self {
        match fault {
            ForgetFault::Unknown => Self::UnknownMember(member),
            ForgetFault::Myself => Self::Itself,
            ForgetFault::Live => Self::LiveMember(member),
            ForgetFault::OtherOwner => Self::OtherOwner("A guest can do that only to single nodes of its own: ask the founder."),
            ForgetFault::Store(fault) => Self::Store(fault),
        }
    }

    /// Why a message is not taken.
    pub(super) fn of_saying(fault: SayFault) -> Self {
        match fault {
            SayFault::Full(full) => Self::NoMessages(full.to_string()),
            SayFault::Reserved => Self::Bad("reserved-type", "Only nodes send messages of this media type; choose another one.".to_owned()),
            SayFault::KeyTaken => Self::KeyTaken,
            SayFault::Store(fault) => Self::Store(fault),
        }
    }

    /// Why another history is not adopted.
    pub(super) fn of_adopting(fault: AdoptFault, id: uuid::Uuid) -> Self {
        match fault {
            AdoptFault::Unknown | AdoptFault::Current => Self::UnknownHistory(id),
            AdoptFault::Left => Self::LeftHistory(id),
            AdoptFault::KeyTaken => Self::KeyTaken,
            AdoptFault::Store(fault) => Self::Store(fault),
        }
    }

    fn problem(self) -> Problem {
        let unavailable =
            |kind, detail: &str, seconds: u32| Problem::new(StatusCode::SERVICE_UNAVAILABLE, kind, detail).header("Retry-After", seconds);
        match self {
            Self::BadName(name) => Problem::new(StatusCode::BAD_REQUEST, "bad-name", format!("{name}.")),
            Self::Bad(kind, detail) => Problem::new(StatusCode::BAD_REQUEST, kind, detail),
            Self::Unknown => Problem::new(StatusCode::NOT_FOUND, "unknown-blob", "This node knows no blob with that id."),
            Self::UnknownPath => {
                Problem::new(StatusCode::NOT_FOUND, "not-found", format!("There is nothing at this path. {}", super::HINT))
            }
            Self::UnknownBucket => {
                Problem::new(StatusCode::NOT_FOUND, "unknown-bucket", "There is no bucket of that name; `gossip-cdn bucket ls` lists them.")
            }
            Self::UnknownKey => Problem::new(StatusCode::NOT_FOUND, "unknown-key", "This bucket has no file or folder of that name."),
            Self::BucketNotEmpty => Problem::new(
                StatusCode::CONFLICT,
                "bucket-not-empty",
                "This bucket is not empty. Delete its objects first, or use `gossip-cdn bucket rm --recursive`.",
            ),
            Self::OnlyRead => Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "method-not-allowed",
                "This host name only shows a bucket. Send changes to the node's own address.",
            )
            .header("Allow", "GET, HEAD, OPTIONS"),
            Self::TooManyZips => unavailable("busy", "This node is sending as many archives as it can at once; try again later.", 10),
            Self::OtherName => Problem::new(
                StatusCode::NOT_FOUND,
                "other-name",
                "The link ends in a name that the blob does not have. Without that last part, it works under any name.",
            ),
            Self::Deleted(version) => Problem::new(StatusCode::GONE, "deleted", format!("The blob was deleted, by the version {version}."))
                .header("Version", version)
                .member("version", version),
            Self::NoSuchVersion => Problem::new(
                StatusCode::NOT_FOUND,
                "unknown-version",
                "That version is not live or has no payload; /blobs/{id}/versions lists the live versions.",
            ),
            Self::Condition(winner) => {
                let detail = "The precondition does not hold; the ETag header, if there is one, names the current payload.";
                let problem = Problem::new(StatusCode::PRECONDITION_FAILED, "precondition", detail);
                if let Some(winner) = winner { problem.header("ETag", entity_tag(&winner)) } else { problem }
            }
            Self::Digest => Problem::new(
                StatusCode::BAD_REQUEST,
                "digest-mismatch",
                "The SHA-256 of the body differs from the one in the digest field; nothing was published.",
            ),
            Self::Range(size) => {
                Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, "range", format!("The range is outside the payload of {size} bytes."))
                    .header("Content-Range", format!("bytes */{size}"))
            }
            Self::TooLarge(most) => Problem::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too-large",
                format!("A payload is larger than {most} bytes, the limit of this node (--max-blob)."),
            ),
            Self::MessageTooLarge => Problem::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too-large",
                format!("A message may have at most {MAX_BODY} bytes; upload more as a blob."),
            ),
            Self::UnknownMessage(id) => Problem::new(StatusCode::NOT_FOUND, "unknown-message", format!("This node knows no message {id}.")),
            Self::UnknownHistory(id) => Problem::new(
                StatusCode::NOT_FOUND,
                "unknown-history",
                format!("This node has met no node of the history {id}; `apart` in /status lists the histories that it has met."),
            ),
            Self::LeftHistory(id) => Problem::new(
                StatusCode::CONFLICT,
                "left-history",
                format!("This node left the history {id} and cannot join it again; let the nodes of that history adopt this node's."),
            ),
            Self::NoMessages(why) => unavailable("busy", &format!("This node accepts no messages at the moment: {why}."), 1),
            Self::Coding => Problem::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "content-coding",
                "This node stores no Content-Encoding; send the bytes decoded.",
            ),
            Self::DiskFull => Problem::new(
                StatusCode::INSUFFICIENT_STORAGE,
                "disk-full",
                "The disk of this node is full except for its reserve, or its --space is used up; downloads and deletes still work.",
            ),
            Self::NoPlace(why) => Problem::new(StatusCode::INSUFFICIENT_STORAGE, "no-place", why.to_string()),
            Self::TooManyUploads => unavailable(
                "too-many-uploads",
                "This node is receiving as many uploads as it accepts at once (--max-uploads); try again later.",
                1,
            ),
            Self::Busy => unavailable("busy", "Too many writes wait for the disk.", 1),
            Self::NoMajority => unavailable(
                "no-majority",
                "A write with a condition needs a majority of the voters, and this node could not ask one; nothing was written. Try \
                 again or at another node; `gossip-cdn doctor` says what is missing.",
                1,
            ),
            Self::NoSecondCopy => unavailable(
                "no-second-copy",
                "The object is stored on this node, but no other node has confirmed a copy in time. Repeat the request.",
                1,
            ),
            Self::Undecided => Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                "undecided",
                "The voters have not decided this write yet, and it may still succeed. Repeat it with the same Idempotency-Key to \
                 learn the result.",
            ),
            Self::BodyStalled(patience) => Problem::new(
                StatusCode::REQUEST_TIMEOUT,
                "body-stalled",
                format!("The body arrived too slowly: {patience}; nothing was published."),
            ),
            Self::BodyCut(why) => {
                Problem::new(StatusCode::BAD_REQUEST, "body-cut", "The body ended early; nothing was published.").private(why)
            }
            Self::NoRoom => unavailable(
                "no-room",
                "This node does not have the payload and has no disk space to fetch it; open the link at another node.",
                60,
            ),
            Self::NoHolder => unavailable("no-holder", "This node does not have the payload yet and cannot reach a node that has it.", 2),
            Self::VaultAway => unavailable("object-store", "The payload is in this node's object store, which fails; try again later.", 5),
            Self::Denied(denial) => of_denial(denial),
            Self::Ledger(fault) => of_ledger(fault),
            Self::OpenNetwork => Problem::new(
                StatusCode::CONFLICT,
                "open-network",
                "This network is open: anybody can join it with a node and read everything, so it has no tokens and no links that end. \
                 Found a closed one with `gossip-cdn node --closed`.",
            ),
            Self::UnknownMember(member) => Problem::new(
                StatusCode::NOT_FOUND,
                "unknown-member",
                format!("This node knows no member {member}; /members lists those it knows."),
            ),
            Self::LiveMember(member) => Problem::new(
                StatusCode::CONFLICT,
                "live-member",
                format!(
                    "The member {member} may still be alive; stop it, wait until /members shows it as dead or left, and forget it then."
                ),
            ),
            Self::Itself => {
                Problem::new(StatusCode::CONFLICT, "itself", "A node cannot forget or expel itself; stop it, and let another node do that.")
            }
            Self::NoOwnerKey => Problem::new(
                StatusCode::CONFLICT,
                "no-owner-key",
                "Only a node with its owner's key can do that: the one that was started with --closed, a guest's first node, or one that \
                 joined with the text of `gossip-cdn key backup`. To an open network every node can come.",
            ),
            Self::OtherOwner(detail) => Problem::new(StatusCode::FORBIDDEN, "other-owner", detail),
            Self::OtherCluster(detail) => {
                Problem::new(StatusCode::CONFLICT, "other-cluster", format!("The node cannot be introduced: {detail}."))
            }
            Self::KeyTaken => unavailable(
                "key-taken",
                "This node takes a new key: another node has the same one, or its folder is an old copy. Nothing was written; try again.",
                1,
            ),
            Self::Stopped => unavailable("stopping", "This node is stopping.", 5),
            Self::Store(fault) => unavailable(
                "storage",
                "The store of this node failed and is being reopened; /healthz gives the reason, the log details under the request id.",
                5,
            )
            .private(fault),
            Self::Disk(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => unavailable(
                "too-many-open-files",
                "This node has as many files and connections open as the system allows; try again later.",
                5,
            )
            .private(error),
            Self::Disk(error) => Problem::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "storage",
                "The storage of this node failed; its log has details under the request id.",
            )
            .private(error),
        }
    }
}

fn of_denial(denial: Denial) -> Problem {
    let unauthorised =
        |kind, detail: &str| Problem::new(StatusCode::UNAUTHORIZED, kind, detail).header("WWW-Authenticate", "Bearer realm=\"gossip-cdn\"");
    let forbidden = |kind, detail: &str| Problem::new(StatusCode::FORBIDDEN, kind, detail);
    match denial {
        Denial::WriteToken { wrong: true } => unauthorised(
            "token",
            "This node does not accept that credential. Use its write token (the text in the --write-token file) or its key pair.",
        ),
        Denial::WriteToken { wrong: false } => unauthorised(
            "token",
            "This request needs the node's write token (Authorization: Bearer <token>) or its key pair (curl -u KEY:SECRET).",
        ),
        Denial::NoToken(Right::Admin) => unauthorised(
            "token",
            "This request needs the admin right. Run the command on the node's machine as the user that runs the node, or send the \
             token in the file admin-token of the node's data folder.",
        ),
        Denial::NoToken(right) => {
            let detail = format!(
                "This request needs a token with the {} right: Authorization: Bearer <token>. The operator creates one with `gossip-cdn \
                 token` on the node's machine.",
                right.name()
            );
            unauthorised("token", &detail)
        }
        Denial::Private => unauthorised("token", "The blobs of this node are private. Ask for a shared link, or send a token."),
        Denial::Token(Invalid::Garbled) => unauthorised("token", "That is not a valid token. Check that you have copied all of it."),
        Denial::Token(Invalid::Foreign) => unauthorised(
            "token-foreign",
            "This token is from another network or another owner. Use it at their nodes, or ask for one for this node.",
        ),
        Denial::Token(Invalid::Expired(at)) => {
            unauthorised("token-expired", &format!("This token expired at {}. Ask for a new one.", rfc3339(at)))
        }
        Denial::Token(Invalid::Revoked) => unauthorised("token-revoked", "This token was revoked. Ask for a new one."),
        Denial::Token(Invalid::IssuerExpelled) => {
            unauthorised("token-ended", "The node that issued this token was expelled. Ask for a new one.")
        }
        Denial::Token(Invalid::Exposed) => {
            unauthorised("token-ended", "This key pair has ended, because a node that knew its secret was expelled. Ask for a new one.")
        }
        Denial::Token(Invalid::UnknownPair) => {
            unauthorised("token", "This node knows no such access key and secret. Check both, and that they are for this owner's nodes.")
        }
        Denial::Link(Invalid::Expired(at)) => {
            forbidden("link-expired", &format!("This link expired at {}. Ask its sender for a new one.", rfc3339(at)))
        }
        Denial::Link(Invalid::Foreign) => {
            forbidden("link-foreign", "This link is from another network or another owner. Open it at one of their nodes.")
        }
        Denial::Link(Invalid::IssuerExpelled) => {
            forbidden("link-ended", "The node that made this link was expelled. Ask its sender for a new one.")
        }
        Denial::Link(_) => forbidden("link", "This link is not valid. Check that you have copied all of it."),
        Denial::Lacks(right) => forbidden("right", &format!("This token lacks the {} right. Ask for one that has it.", right.name())),
        Denial::AdminElsewhere => forbidden(
            "right",
            "This node has its owner's key, so it takes only admin tokens that it made itself, and no key pair. Make one at this node.",
        ),
        Denial::Plain => forbidden(
            "plain-token",
            "This token came by plain HTTP from a public address, so others could read it. Replace it and use https://, or start the \
             node with --plain-tokens.",
        ),
    }
}

fn of_ledger(fault: LedgerFault) -> Problem {
    match fault {
        LedgerFault::Full => Problem::new(
            StatusCode::CONFLICT,
            "too-many-tokens",
            format!("{MAX_CURRENT} tokens have not expired yet, revoked ones included. Use one that is valid, or wait until one expires."),
        ),
        LedgerFault::Unknown => Problem::new(
            StatusCode::NOT_FOUND,
            "unknown-token",
            "This node knows no token with that id. Check `gossip-cdn tokens`, or ask the node that issued it.",
        ),
        LedgerFault::Spent(left) => Problem::new(
            StatusCode::FORBIDDEN,
            "token-spent",
            format!("This token may upload only {left} more bytes; nothing was published. Ask for a new one."),
        ),
        LedgerFault::TooManyNodes => Problem::new(
            StatusCode::FORBIDDEN,
            "token-spread",
            format!("A token with a limit of bytes can upload to {MAX_COUNTING} nodes. Use one of those that it has used before."),
        ),
        LedgerFault::Store(fault) => Fault::Store(fault).problem(),
    }
}

impl From<Denial> for Fault {
    fn from(denial: Denial) -> Self {
        Self::Denied(denial)
    }
}

impl From<LedgerFault> for Fault {
    fn from(fault: LedgerFault) -> Self {
        Self::Ledger(fault)
    }
}

impl From<LayoutFault> for Fault {
    fn from(fault: LayoutFault) -> Self {
        match fault {
            LayoutFault::Guest => Self::OtherOwner("Only the founder's nodes change the settings of a network: ask the founder."),
            LayoutFault::AllCopies => Self::Bad(
                "all-copies",
                "With copies=all no node lets go of a copy. Set a number first: `gossip-cdn settings copies=3`.".to_owned(),
            ),
            LayoutFault::Stopped => Self::Stopped,
        }
    }
}

impl From<Fault> for Problem {
    fn from(fault: Fault) -> Self {
        fault.problem()
    }
}

impl From<BadName> for Fault {
    fn from(name: BadName) -> Self {
        Self::BadName(name)
    }
}

impl From<StoreFault> for Fault {
    fn from(fault: StoreFault) -> Self {
        Self::Store(fault)
    }
}

impl From<ListFault> for Fault {
    fn from(fault: ListFault) -> Self {
        match fault {
            ListFault::BadCursor => Self::Bad("bad-cursor", "This cursor does not belong to this list.".to_owned()),
            ListFault::NoIndex => Self::Bad("bad-query", format!("{fault}.")),
            ListFault::Store(fault) => Self::Store(fault),
        }
    }
}

impl From<BucketFault> for Fault {
    fn from(fault: BucketFault) -> Self {
        match fault {
            BucketFault::Unknown => Self::UnknownBucket,
            BucketFault::NotEmpty => Self::BucketNotEmpty,
            BucketFault::Blob(fault) => fault.into(),
        }
    }
}

impl From<Stopped> for Fault {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<blobs::BlobFault> for Fault {
    fn from(fault: blobs::BlobFault) -> Self {
        match fault {
            blobs::BlobFault::TooLarge(most) => Self::TooLarge(most),
            blobs::BlobFault::DiskFull => Self::DiskFull,
            blobs::BlobFault::TooManyUploads => Self::TooManyUploads,
            blobs::BlobFault::NoRoom => Self::NoRoom,
            blobs::BlobFault::VaultAway => Self::VaultAway,
            blobs::BlobFault::NoHolder => Self::NoHolder,
            blobs::BlobFault::Write(fault) => fault.into(),
            blobs::BlobFault::NoSecondCopy => Self::NoSecondCopy,
            blobs::BlobFault::Stopped => Self::Stopped,
            blobs::BlobFault::Store(fault) => Self::Store(fault),
            blobs::BlobFault::Disk(error) => Self::Disk(error),
        }
    }
}

impl From<WriteFault> for Fault {
    fn from(fault: WriteFault) -> Self {
        let bad = |kind, detail: &str| Self::Bad(kind, detail.to_owned());
        match fault {
            WriteFault::Unexpected(winner) => Self::Condition(winner),
            WriteFault::Unknown => Self::Unknown,
            WriteFault::Deleted(version) => Self::Deleted(version),
            WriteFault::NoSuchVersion => Self::NoSuchVersion,
            WriteFault::NoPlace(why) => Self::NoPlace(why),
            WriteFault::NotHere(_) => Self::NoHolder,
            WriteFault::Object(fault) => Self::Bad("bad-object", format!("Nothing was written: {fault}.")),
            WriteFault::NoMajority => Self::NoMajority,
            WriteFault::Undecided => Self::Undecided,
            WriteFault::Busy => Self::Busy,
            WriteFault::StampsExhausted => {
                bad("stamps-exhausted", "A version of this blob has the highest possible stamp; write under another id.")
            }
            WriteFault::HistoryTooLong => {
                bad("history-too-long", "Too many nodes have written this blob for one vector clock; write under another id.")
            }
            WriteFault::OtherOwner => {
                Self::OtherOwner("This GUID names another owner, and only that owner's nodes can replace or delete it.")
            }
            WriteFault::KeyTaken => Self::KeyTaken,
            WriteFault::Store(fault) => Self::Store(fault),
        }
    }
}

/// Refuses an upload or a message whose body may have been read only in part.
pub(super) fn refuse_upload(request: &HttpRequest, fault: Fault, body: Body) -> HttpResponse {
    if let (Fault::BodyStalled(_), Some(context)) = (&fault, request.app_data::<Data<Context>>()) {
        context.bodies_stalled.inc();
    }
    if let Some(given_up) = request.conn_data::<GivenUp>() {
        given_up.hold(body);
    }
    HttpResponse::from_error(fault.problem())
}

#[cfg(test)]
mod tests {
    use actix_web::ResponseError as _;

    use super::*;

    #[test]
    fn a_want_of_open_files_passes_and_a_broken_disk_does_not() {
        let status = |errno: Errno| Fault::Disk(errno.into()).problem().status_code();
        assert_eq!(status(Errno::MFILE), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(Errno::IO), StatusCode::INTERNAL_SERVER_ERROR);
    }
}
