//! Sessions: short-lived keys that stand in for another key, so that a browser need not store its
//! secret.
//!
//! 1. A session has the rights of its parent key. But it cannot begin another session, or download
//!    the owner key or a backup.
//! 2. No node stores a session. Its id names the parent and the expiry time, and its secret is a
//!    keyed hash of that id under the parent's secret. So it works wherever the parent does, and
//!    ends when the parent is revoked or changed.
//! 3. The id also names the host at which the session began. Unless that is one of the node's own
//!    names, the session ends when the node gets a site or an origin, whose scripts could read what
//!    the browser has stored there. It also ends when the node restarts, because the node then no
//!    longer knows what it has served.
//! 4. Signing out revokes a session in the ledger, like a shared link.

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{CREATOR_BITS, LINK_BIT};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::grant::{Invalid, KeyId, Secret};

use super::{Denial, Identity, KnownKey, Principal, Resource, is_session_id, is_temporary_id};
use crate::{Error, Service};

/// For how many seconds a session lasts at most: a week.
const MAX_SESSION_SECONDS: u64 = 7 * 24 * 3600;

/// The key of a new session.
#[derive(Debug)]
pub struct SessionKey {
    /// Its id.
    pub id: String,
    /// Its secret.
    pub secret: Secret,
    /// When it expires.
    pub until: WallTime,
}

/// The id of a session: `session/UNTIL/BEGAN/NONCE/HOST/PARENT`.
#[derive(Debug, Clone, Copy)]
pub struct SessionId<'a> {
    text: &'a str,
    until: WallTime,
    began: WallTime,
    /// The host name at which it began; empty if that was an IPv6 address.
    host: &'a str,
    /// The id of the parent key.
    parent: &'a str,
}

impl<'a> SessionId<'a> {
    /// Parses a key id as that of a session. Returns `None` for any other id.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (until, rest) = text.strip_prefix("session/")?.split_once('/')?;
        let (began, rest) = rest.split_once('/')?;
        let (_nonce, rest) = rest.split_once('/')?;
        let (host, parent) = rest.split_once('/')?;
        Some(Self {
            text,
            until: WallTime(until.parse().ok()?),
            began: WallTime(began.parse().ok()?),
            host,
            parent,
        })
    }

    /// Returns the id under which the ledger records the revocation of this session.
    ///
    /// Like the id of a link, it has [`LINK_BIT`] set, and shares the [`CREATOR_BITS`] with the id
    /// of the parent key. The other bits are a hash, so that a client cannot choose the id of
    /// another link or session.
    fn ledger_id(self) -> KeyId {
        let hash_of = |text: &str| {
            let hash = blake3::hash(text.as_bytes());
            u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
        };
        let hash_bits = hash_of(self.text) & !CREATOR_BITS;
        let parent_number = match self.parent.parse() {
            Ok(KeyId(parent)) => parent,
            Err(_) => hash_of(self.parent), // Only a generated key has a numeric id.
        };
        let creator_bits = parent_number & CREATOR_BITS;
        KeyId(LINK_BIT | creator_bits | hash_bits)
    }
}

/// Derives the secret of the session `id` from the secret of its parent key.
fn secret_of(id: &str, parent: &Secret) -> Secret {
    let key = blake3::derive_key("gossip-cdn session 1", parent.reveal().as_bytes());
    Secret::new(blake3::keyed_hash(&key, id.as_bytes()).to_string())
}

impl Service {
    /// Begins a session of `seconds` for a client that has authenticated with the key whose id is
    /// `parent`. `host` is the host name of its request.
    pub async fn begin_session(
        &self,
        parent: &str,
        host: &str,
        seconds: u64,
    ) -> Result<SessionKey, Error> {
        self.require_locked()?;
        if is_session_id(parent) {
            return Err(Denial::Session.into());
        }
        if !(1..=MAX_SESSION_SECONDS).contains(&seconds) {
            return Err(Error::Invalid(
                "bad-period",
                "A session lasts between one second and a week.".to_owned(),
            ));
        }

        let parent_key = self.find_lasting_key(parent).await?.map_err(Denial::Key)?;
        let until = self.expiry(seconds)?;
        let nonce = u64::from_be_bytes(clock::random_bytes().map_err(Error::internal)?);
        // A colon would end the id in `ID:SECRET`, and a slash would end the field. No site can
        // have such a name, so it can be left out.
        let host = if host.contains([':', '/']) { "" } else { host };
        let id = format!(
            "session/{}/{}/{nonce:016x}/{host}/{parent}",
            until.0,
            self.now().0
        );
        Ok(SessionKey {
            secret: secret_of(&id, &parent_key.secret),
            id,
            until,
        })
    }

    /// Revokes the session `id` on all nodes. The client has authenticated with that session.
    pub async fn end_session(&self, principal: &Principal, id: &str) -> Result<(), Error> {
        self.require_locked()?;
        if is_temporary_id(id) {
            return self.end_sign_in(id).await;
        }
        let why =
            "This key is not that of a session. To end an issued key, use `gossip-cdn key revoke`.";
        let session =
            SessionId::parse(id).ok_or_else(|| Error::Conflict("no-session", why.to_owned()))?;

        let is_admin = self.allows(principal, Action::ManageAccess, Resource::Node);
        let change = LedgerChange::RevokeLink {
            id: session.ledger_id(),
            until: session.until,
            is_admin,
        };
        self.driver.change_ledger(change).await??;
        Ok(())
    }

    /// Returns the secret and the principal of a session. A session that has ended yields no
    /// secret, so that it is of no use for guessing the parent's secret.
    pub(super) async fn find_session_key(
        &self,
        session: SessionId<'_>,
    ) -> Result<Result<KnownKey, Invalid>, Error> {
        if self.now() >= session.until {
            return Ok(Err(Invalid::Expired(session.until)));
        }
        self.require_up_to_date_revocations()?;
        // The scripts of a site under the same host name could have read the session's secret.
        let may_have_leaked = self.may_have_hosted(session.host, session.began);
        let access = self.driver.access()?;
        if may_have_leaked
            || access
                .ledger()
                .is_revoked(session.ledger_id(), session.until)
        {
            return Ok(Err(Invalid::Revoked));
        }

        let parent = match self.find_lasting_key(session.parent).await? {
            Ok(parent) => parent,
            Err(why) => return Ok(Err(why)),
        };
        // The parent is the access key that began the session. The session's secret is derived from
        // the parent's.
        let secret = secret_of(session.text, &parent.secret);
        let principal = if matches!(parent.principal.identity, Identity::Admin) {
            Identity::AdminSession.into()
        } else {
            parent.principal
        };
        Ok(Ok(KnownKey { secret, principal }))
    }
}
