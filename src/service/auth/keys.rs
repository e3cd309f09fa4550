//! Issues and revokes access keys. The caller has checked that the client has the admin right.

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerEntry, LedgerError};
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::{
    Invalid, IssuedKey, KeyId, MAX_NAME, MAX_SECRET, Secret, is_chosen_id, is_key_name,
};
use gossip_cdn_protocol::{ContentHash, WallTime};

use super::DEMO_SECRET;
use crate::{Error, Service};

/// The longest validity period that a client can ask for, in seconds: ten years.
const LONGEST: u64 = 3653 * 24 * 3600;
/// The length of a secret, as in S3. Its hexadecimal digits carry 160 random bits.
const SECRET_LENGTH: usize = 40;
/// The shortest chosen secret, in bytes, as in MinIO.
const MIN_SECRET: usize = 8;

/// A key from the ledger, and whether it is valid now.
pub type CheckedKey = (LedgerEntry, Result<(), Invalid>);

/// The key that a client asks for.
pub struct KeyRequest {
    /// What the key is for; may be empty.
    pub name: String,
    /// What the key may do.
    pub scope: KeyScope,
    /// When the key expires.
    pub until: WallTime,
    /// Its id and its secret, unless they are to be random.
    pub chosen: Option<ChosenKey>,
    /// How many bytes the key may upload in total; `None` for no limit.
    pub bytes: Option<u64>,
}

/// A key whose id and secret the operator has chosen.
pub struct ChosenKey {
    /// The id that clients send.
    pub id: String,
    /// The secret.
    pub secret: Secret,
    /// Whether it may replace a key with that id, or follow a revoked one.
    pub may_replace: bool,
}

impl KeyRequest {
    /// Whether a key is what this request would issue.
    pub fn is_met_by(&self, key: &IssuedKey) -> bool {
        (&self.name, &self.scope, self.until, self.bytes)
            == (&key.name, &key.scope, key.until, key.bytes)
            && self
                .chosen
                .as_ref()
                .is_none_or(|chosen| key.secret.matches(chosen.secret.reveal()))
    }
}

impl Service {
    /// Fails if [`Self::issue_key`] would refuse the values of a request.
    pub fn check_key_request(&self, request: &KeyRequest) -> Result<(), Error> {
        self.require_locked()?;
        let refuse = |code, why| Err(Error::Invalid(code, why));
        if !is_key_name(&request.name) {
            return refuse(
                "bad-name",
                format!(
                    "The name of a key must have at most {MAX_NAME} bytes and no control \
                     characters."
                ),
            );
        }
        let Some(ChosenKey { id, secret, .. }) = &request.chosen else {
            return Ok(());
        };
        if !is_chosen_id(id) {
            refuse(
                "bad-id",
                format!(
                    "The id of a key must have 3 to {MAX_NAME} characters of ASCII, and no space, \
                     quote, slash or any of :,=."
                ),
            )
        } else if AdminKey::node_of(id).is_some()
            || self
                .settings
                .root_key
                .as_ref()
                .is_some_and(|root| root.id == *id)
        {
            refuse(
                "bad-id",
                format!("{id} is the id of the root key or of an admin key. Choose another one."),
            )
        } else if secret.reveal().len() < MIN_SECRET
            || !secret.is_well_formed()
            || secret.matches(DEMO_SECRET)
        {
            refuse(
                "bad-secret",
                format!(
                    "A secret must have {MIN_SECRET} to {MAX_SECRET} bytes and no control \
                     characters, and differ from the demo's."
                ),
            )
        } else {
            Ok(())
        }
    }

    /// Fails if [`Self::issue_key`] would refuse a chosen secret, because it was revoked or
    /// replaced.
    pub fn check_chosen_secret(&self, id: &str, secret: &Secret) -> Result<(), Error> {
        Ok(self.driver.access()?.ledger().check_secret(id, secret)?)
    }

    /// Issues a key. Returns when it is durable on this node, and on its way to the owner's other
    /// nodes. A request for a chosen key can be repeated.
    pub async fn issue_key(&self, request: KeyRequest) -> Result<IssuedKey, Error> {
        self.check_key_request(&request)?;
        let mut id =
            KeyId(u64::from_be_bytes(clock::random_bytes().map_err(Error::internal)?) & !LINK_BIT);
        let mut secret = Secret::new(format!(
            "{:.SECRET_LENGTH$}",
            ContentHash(clock::entropy().map_err(Error::internal)?).to_string()
        ));
        if let Some(chosen) = &request.chosen {
            let (held, next_id) = self.look_up_chosen(&chosen.id).await?;
            match held {
                Ok(key) if request.is_met_by(&key) => return Ok(key),
                Err(Invalid::Unknown) => {}
                _ if chosen.may_replace => {}
                _ => {
                    let why = format!(
                        "Another key has or had the id {}. `gossip-cdn apply` replaces it.",
                        chosen.id
                    );
                    return Err(Error::Conflict("key-exists", why));
                }
            }
            id = next_id;
            secret = chosen.secret.clone();
        }
        let KeyRequest {
            name,
            scope,
            until,
            bytes,
            chosen,
        } = request;
        let chosen_id = chosen.map(|chosen| chosen.id);
        let (owner_key, expulsions) = self.key_generation()?;
        let key = IssuedKey {
            id,
            chosen_id,
            secret,
            name,
            scope,
            until,
            bytes,
            issuer: self.id(),
            expulsions,
            owner_key,
        };
        self.driver
            .change_ledger(LedgerChange::Issue(Box::new(key.clone())))
            .await??;
        Ok(key)
    }

    /// The valid key with a chosen id, and the [`KeyId`] of its successor.
    async fn look_up_chosen(&self, id: &str) -> Result<(Result<IssuedKey, Invalid>, KeyId), Error> {
        self.await_ledger().await?;
        let access = self.driver.access()?;
        let held = access.ledger().find(id).and_then(|entry| {
            access.check_key(&entry.key, self.now())?;
            Ok(entry.key.clone())
        });
        Ok((held, access.ledger().next_id(id)))
    }

    /// The keys that have not been revoked, in the order of their names, each with the result of
    /// checking it now.
    pub fn issued_keys(&self) -> Result<Vec<CheckedKey>, Error> {
        self.require_locked()?;
        let access = self.driver.access()?;
        let now = self.now();
        let mut keys: Vec<_> = access
            .ledger()
            .entries()
            .map(|entry| (entry.clone(), access.check_key(&entry.key, now)))
            .collect();
        keys.sort_by(|(one, _), (other, _)| one.key.name.cmp(&other.key.name));
        Ok(keys)
    }

    /// Revokes a key permanently, and with it all links that it has created.
    pub async fn revoke_key(&self, public_id: String) -> Result<(), Error> {
        self.require_locked()?;
        let id = match self.driver.access()?.ledger().find(&public_id) {
            Ok(entry) => entry.key.id,
            Err(Invalid::Revoked) => return Ok(()),
            Err(_) => return Err(LedgerError::Unknown.into()),
        };
        Ok(self
            .driver
            .change_ledger(LedgerChange::RevokeKey(id))
            .await??)
    }

    /// Refuses on an open node, which has no keys, shared links or invitations.
    pub fn require_locked(&self) -> Result<(), Error> {
        let why = "This node is open, so anybody can read and write, and it has no keys, shared \
                   links or invitations. To lock a new node, start it with GOSSIP_CDN_ROOT_KEY \
                   and GOSSIP_CDN_ROOT_SECRET set, or with --closed.";
        if self.settings.is_locked {
            Ok(())
        } else {
            Err(Error::Conflict("open-network", why.to_owned()))
        }
    }

    /// The time that many seconds from now, rounded up to a whole second.
    pub fn expiry(&self, seconds: u64) -> Result<WallTime, Error> {
        if !(1..=LONGEST).contains(&seconds) {
            return Err(Error::Invalid(
                "bad-period",
                "The validity period must be between one second and ten years.".to_owned(),
            ));
        }
        Ok(WallTime((self.now().0.div_ceil(1000) + seconds) * 1000))
    }
}
