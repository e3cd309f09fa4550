//! The reasons for which access is denied, and the error message for each.

use gossip_cdn_protocol::model::grant::Invalid;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::lock::Retention;
use gossip_cdn_schema::time::rfc3339;

use crate::ErrorKind;

/// Why a client may not do something.
#[derive(Debug, Clone, Copy)]
pub enum Denial {
    /// The client sent no key.
    NoKey,
    /// The client's key is not valid.
    Key(Invalid),
    /// The client's shared link is not valid.
    Link(Invalid),
    /// The client's shared link has a password, and the client has sent none or a wrong one.
    LinkPassword,
    /// The client's shared link is valid, but does not allow this.
    BeyondLink,
    /// Too many wrong passwords have come from the client's address. It has to wait for that many
    /// seconds.
    TooManyGuesses(u32),
    /// No policy allows the client's key that action on the resource, or one denies it.
    Lacks(Action),
    /// The client has a key from STS, and the action would leave a right that outlasts it.
    Temporary,
    /// The admin key has called STS.
    AdminKeyAtSts,
    /// A role of the client's session was removed or replaced.
    RoleEnded,
    /// A client without a key wants to give an upload an ACL or a lock.
    AnonymousAnnotation,
    /// The client's key may create objects, and this one exists.
    Exists,
    /// The client's key may remove the bucket, but not its settings.
    HasSettings,
    /// The client's key has a right on a host name, which does not allow creating a bucket of that
    /// name.
    HostNameBucket,
    /// The objects are public, but their list is not.
    NotListable,
    /// The public access block of the bucket forbids the change.
    PublicAccessBlocked,
    /// The client may upload an object, but not make it public.
    PublicUpload,
    /// The change would make bytes public that the client may not read.
    Disclosure,
    /// The client's key lacks the lock right, and asks for another mode or an earlier end than this
    /// default retention.
    NotDefaultRetention(Retention),
    /// The retention is longer than the bucket allows, which is that many days.
    RetentionTooLong(u16),
    /// A retention or a legal hold protects the version.
    Locked,
    /// Only the admin key may store a site that could read the settings of a node's machine.
    MachineMetadata,
    /// Only the admin key may do this.
    NeedsAdminKey,
    /// The client's key is that of a session, which cannot begin another.
    Session,
    /// The client's secret came unencrypted from a public address.
    Plain,
    /// Too many wrong secrets for the root key have come from the client's address.
    Throttled,
}

impl Denial {
    /// Returns the kind of the error, its code, and the message for the client.
    #[expect(clippy::too_many_lines, reason = "one message for each denial")]
    pub(crate) fn describe(self) -> (ErrorKind, &'static str, String) {
        match self {
            Self::NoKey => unauthenticated(
                "no-key-sent",
                "This is private. If somebody sent you this address, ask them for a shared link. \
                 If you have an access key, send it with the request (curl -u ID:SECRET).",
            ),
            Self::Key(why) => describe_key(why),
            Self::Link(why) => describe_link(why),
            Self::BeyondLink => unauthenticated(
                "no-key-sent",
                "This link does not allow that. Ask its sender for one that does.",
            ),
            Self::LinkPassword => unauthenticated(
                "link-password",
                "The link's password is missing or wrong. With curl, add -u :PASSWORD.",
            ),
            Self::TooManyGuesses(seconds) => (
                ErrorKind::Throttled(seconds),
                "too-many-guesses",
                "Too many wrong passwords. Wait a minute.".to_owned(),
            ),
            Self::Lacks(action) if action.right() == Right::Lock => forbidden(
                "right",
                "This retention or legal hold needs the lock right. Issue a key that has it, for \
                 example with `gossip-cdn key create --may read,write,delete,lock:BUCKET`.",
            ),
            Self::NotDefaultRetention(Retention { mode, until }) => {
                let sentence = format!(
                    "This bucket keeps a new version in {} mode until at least {}. Ask for that \
                     or for no retention, or use a key with the lock right.",
                    mode.name(),
                    rfc3339(until)
                );
                forbidden("right", &sentence)
            }
            Self::RetentionTooLong(days) => {
                let sentence = format!(
                    "This bucket allows a retention of at most {days} days. Choose an earlier \
                     date, or raise the limit with `gossip-cdn bucket set BUCKET --max-retention \
                     DAYS`."
                );
                forbidden("retention-too-long", &sentence)
            }
            Self::Disclosure => forbidden(
                "right",
                "This could make existing content public, so it also needs the read right. Use a \
                 key that has it, or set the ACL with the upload.",
            ),
            Self::Lacks(action) => {
                let right = if action.right() == Right::Get {
                    Right::Read
                } else {
                    action.right()
                };
                let sentence = format!(
                    "This key does not have the {} right here, or a policy denies {action}. Check \
                     its permissions, and which buckets they name. An admin can run `gossip-cdn \
                     key explain`.",
                    right.name()
                );
                forbidden("right", &sentence)
            }
            Self::Temporary => forbidden(
                "right",
                "A temporary key cannot create keys or links, or change policies, roles or \
                 providers. Use a lasting key.",
            ),
            Self::AdminKeyAtSts => forbidden(
                "right",
                "The admin key gets no temporary keys. Use the root key or an issued key.",
            ),
            Self::RoleEnded => unauthenticated(
                "key-revoked",
                "A role of this session was changed or removed. Sign in again.",
            ),
            Self::AnonymousAnnotation => forbidden(
                "right",
                "An upload without a key can have neither an ACL nor a lock.",
            ),
            Self::Exists => forbidden(
                "exists",
                "This name is already in use. The key has the create right, but replacing needs \
                 the write right.",
            ),
            Self::HasSettings => forbidden(
                "right",
                "This bucket has settings, such as a quota, public access or eventual \
                 consistency, so removing it needs the admin right. Ask for a key that has it.",
            ),
            Self::HostNameBucket => forbidden(
                "right",
                "This key cannot create a bucket with a dot in its name, because such a \
                 permission may be meant for purges. Create the bucket with `gossip-cdn bucket \
                 make` and a key that has the admin right.",
            ),
            Self::PublicAccessBlocked => forbidden(
                "public-access-blocked",
                "The public access block of this bucket forbids that. Remove the block first.",
            ),
            Self::PublicUpload => forbidden(
                "right",
                "Making an object public needs the admin right on its bucket, unless `gossip-cdn \
                 bucket set BUCKET --public-uploads true` has allowed it.",
            ),
            Self::Locked => forbidden(
                "locked",
                "This version is protected by a retention period or a legal hold; nothing was \
                 changed.",
            ),
            Self::MachineMetadata => forbidden(
                "right",
                "Nothing was changed. A site with an origin at a link-local or metadata address, \
                 or with a rule for X-Forwarded-For, could read a cloud machine's credentials. \
                 Use the admin key in the node's data folder for such a site.",
            ),
            Self::NotListable => forbidden(
                "not-listable",
                "This folder cannot be listed. Use the full address of a file in it.",
            ),
            Self::NeedsAdminKey => forbidden(
                "right",
                "Only the admin key in the node's data folder can add or remove nodes, change \
                 where copies are kept, recover, confirm the time, or download secrets and \
                 backups. Run the command on the node's machine, as the user that runs the node.",
            ),
            Self::Session => forbidden(
                "right",
                "A session cannot begin another one. Sign in again with your access key.",
            ),
            Self::Throttled => (
                ErrorKind::Throttled(60),
                "too-many-failed-logins",
                "Too many logins with this key have failed from this address, so the secret was \
                 not checked. Wait a minute, or use an issued key."
                    .to_owned(),
            ),
            Self::Plain => forbidden(
                "plain-key",
                "The key was sent over plain HTTP from a public address, so others could read \
                 it. Replace the key and use https://, or start the node with --plain-keys.",
            ),
        }
    }
}

/// Returns the kind, the code and the message of the error for an invalid key.
fn describe_key(why: Invalid) -> (ErrorKind, &'static str, String) {
    match why {
        Invalid::Unknown | Invalid::Foreign => unauthenticated(
            "wrong-key",
            "The key id or the secret is wrong. Check both, and check that the key is for this \
             network.",
        ),
        Invalid::Expired(at) => unauthenticated(
            "key-expired",
            &format!("This key expired at {}. Ask for a new one.", rfc3339(at)),
        ),
        Invalid::Revoked => {
            unauthenticated("key-revoked", "This key was revoked. Ask for a new one.")
        }
        Invalid::Exposed => unauthenticated(
            "key-exposed",
            "This key is no longer valid, because a node that knew its secret was expelled or the \
             network secret was replaced. Ask for a new one.",
        ),
    }
}

/// Returns the kind, the code and the message of the error for an invalid shared link.
fn describe_link(why: Invalid) -> (ErrorKind, &'static str, String) {
    match why {
        Invalid::Unknown => forbidden(
            "link",
            "This link is not valid. Check that you have copied all of it, or ask its sender for \
             a new one.",
        ),
        Invalid::Foreign => forbidden(
            "link-foreign",
            "This link was created for another server, or before its secret was replaced. Ask its \
             sender for a new one.",
        ),
        Invalid::Expired(at) => forbidden(
            "link-expired",
            &format!(
                "This link expired at {}. Ask its sender for a new one.",
                rfc3339(at)
            ),
        ),
        Invalid::Revoked | Invalid::Exposed => forbidden(
            "link-revoked",
            "This link was revoked. Ask its sender for a new one.",
        ),
    }
}

fn unauthenticated(code: &'static str, sentence: &str) -> (ErrorKind, &'static str, String) {
    (ErrorKind::Unauthenticated, code, sentence.to_owned())
}

fn forbidden(code: &'static str, sentence: &str) -> (ErrorKind, &'static str, String) {
    (ErrorKind::Forbidden, code, sentence.to_owned())
}
