//! Issues and revokes access keys. The caller has checked that the client has the admin right.

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerEntry};
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, KeyId, MAX_NAME, NEVER, Secret, is_key_name};
use gossip_cdn_protocol::{ContentHash, WallTime};

use crate::{Error, Service};

/// The longest validity period that a client can ask for, in seconds: ten years.
const LONGEST: u64 = 3653 * 24 * 3600;
/// The length of a secret, as in S3. Its hexadecimal digits carry 160 random bits.
const SECRET_LENGTH: usize = 40;

/// The key that a client asks for.
pub struct KeyRequest {
    /// What the key is for; may be empty.
    pub name: String,
    /// What the key may do.
    pub scope: KeyScope,
    /// For how many seconds the key is valid; `None` for as long as it is not revoked.
    pub seconds: Option<u64>,
    /// How many bytes the key may upload in total; `None` for no limit.
    pub bytes: Option<u64>,
}

impl Service {
    /// Issues a key. Returns when it is durable on this node, and on its way to the owner's other nodes.
    pub async fn issue_key(&self, KeyRequest { name, scope, seconds, bytes }: KeyRequest) -> Result<IssuedKey, Error> {
        self.require_locked()?;
        if !is_key_name(&name) {
            return Err(Error::Invalid(
                "bad-name",
                format!("The name of a key must have at most {MAX_NAME} bytes and no control characters."),
            ));
        }
        let (id, secret) = (clock::random_bytes().map_err(Error::internal)?, clock::entropy().map_err(Error::internal)?);
        let (owner_key, expulsions) = self.key_generation().await?;
        let key = IssuedKey {
            id: KeyId(u64::from_be_bytes(id) & !LINK_BIT),
            secret: Secret::new(format!("{:.SECRET_LENGTH$}", ContentHash(secret).to_string())),
            name,
            scope,
            until: seconds.map_or(Ok(NEVER), |seconds| self.expiry(seconds))?,
            bytes,
            issuer: self.id(),
            expulsions,
            owner_key,
        };
        self.driver.change_ledger(LedgerChange::Issue(Box::new(key.clone()))).await??;
        Ok(key)
    }

    /// The keys that have not been revoked, in the order of their names, each with the result of checking it now.
    pub async fn issued_keys(&self) -> Result<Vec<(LedgerEntry, Result<(), Invalid>)>, Error> {
        self.require_locked()?;
        let mut keys = self.driver.access_keys().await?;
        keys.sort_by(|(one, _), (other, _)| one.key.name.cmp(&other.key.name));
        Ok(keys)
    }

    /// Revokes a key permanently, and with it all links that it has created.
    pub async fn revoke_key(&self, id: KeyId) -> Result<(), Error> {
        self.require_locked()?;
        Ok(self.driver.change_ledger(LedgerChange::RevokeKey(id)).await??)
    }

    /// Refuses on an open node, which has no keys, shared links or invitations.
    pub fn require_locked(&self) -> Result<(), Error> {
        let why = "This node is open, so anybody can read and write, and it has no keys, shared links or invitations. To lock a new \
                   node, start it with GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET set, or with --closed.";
        if self.settings.is_locked { Ok(()) } else { Err(Error::Conflict("open-network", why.to_owned())) }
    }

    /// The time that many seconds from now, rounded up to a whole second.
    pub(super) fn expiry(&self, seconds: u64) -> Result<WallTime, Error> {
        if !(1..=LONGEST).contains(&seconds) {
            return Err(Error::Invalid("bad-period", "The validity period must be between one second and ten years.".to_owned()));
        }
        Ok(WallTime((self.now().0.div_ceil(1000) + seconds) * 1000))
    }
}
