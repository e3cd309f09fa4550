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
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::{Invalid, KeyId, Secret};

use super::{Denial, KnownKey, Principal, Resource};
use crate::{Error, Service};

/// For how many seconds a session lasts at most: a week.
const LONGEST: u64 = 7 * 24 * 3600;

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
    /// Parses the id of a key; `None` if it is not that of a session.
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

    /// The id under which the ledger records its end. It is a hash, so that nobody can choose that
    /// of something else.
    fn ledger_id(self) -> KeyId {
        let mut hash = [0; 8];
        blake3::Hasher::new()
            .update(self.text.as_bytes())
            .finalize_xof()
            .fill(&mut hash);
        let creator = self.parent.parse().map_or(0, |KeyId(id)| id);
        KeyId(LINK_BIT | creator & CREATOR_BITS | u64::from_be_bytes(hash) & !CREATOR_BITS)
    }
}

fn secret_of(id: &str, parent: &Secret) -> Secret {
    let key = blake3::derive_key("gossip-cdn session 1", parent.reveal().as_bytes());
    Secret::new(blake3::keyed_hash(&key, id.as_bytes()).to_string())
}

impl Service {
    /// Begins a session for a client that has proved the key with the id `parent`, under the host
    /// name `host`.
    pub async fn begin_session(
        &self,
        parent: &str,
        host: &str,
        seconds: u64,
    ) -> Result<SessionKey, Error> {
        self.require_locked()?;
        if SessionId::parse(parent).is_some() {
            return Err(Denial::Session.into());
        }
        if !(1..=LONGEST).contains(&seconds) {
            return Err(Error::Invalid(
                "bad-period",
                "A session lasts between one second and a week.".to_owned(),
            ));
        }
        let known = self.find_lasting_key(parent).await?.map_err(Denial::Key)?;
        let until = self.expiry(seconds)?;
        let nonce = u64::from_be_bytes(clock::random_bytes().map_err(Error::internal)?);
        // A colon would end the id. No site can have such a name.
        let host = if host.contains([':', '/']) { "" } else { host };
        let id = format!(
            "session/{}/{}/{nonce:016x}/{host}/{parent}",
            until.0,
            self.now().0
        );
        Ok(SessionKey {
            secret: secret_of(&id, &known.secret),
            id,
            until,
        })
    }

    /// Ends the session with that id, which the client has proved, on all nodes.
    pub async fn end_session(&self, principal: &Principal, id: &str) -> Result<(), Error> {
        self.require_locked()?;
        let why =
            "This key is not that of a session. To end an issued key, use `gossip-cdn key revoke`.";
        let session =
            SessionId::parse(id).ok_or_else(|| Error::Conflict("no-session", why.to_owned()))?;
        let is_admin = self.allows(principal, Right::Admin, Resource::Node);
        Ok(self
            .driver
            .change_ledger(LedgerChange::RevokeLink {
                id: session.ledger_id(),
                until: session.until,
                is_admin,
            })
            .await??)
    }

    /// The key of a session. One that has ended has none, so that it is of no use for guessing the
    /// parent's secret.
    pub(super) async fn find_session_key(
        &self,
        session: SessionId<'_>,
    ) -> Result<Result<KnownKey, Invalid>, Error> {
        if self.now() >= session.until {
            return Ok(Err(Invalid::Expired(session.until)));
        }
        let is_exposed = self.may_have_hosted(session.host, session.began);
        let access = self.driver.access()?;
        if is_exposed
            || access
                .ledger()
                .is_revoked(session.ledger_id(), session.until)
        {
            return Ok(Err(Invalid::Revoked));
        }
        Ok(self
            .find_lasting_key(session.parent)
            .await?
            .map(|parent| KnownKey {
                secret: secret_of(session.text, &parent.secret),
                principal: if matches!(parent.principal, Principal::Admin) {
                    Principal::AdminSession
                } else {
                    parent.principal
                },
            }))
    }
}
