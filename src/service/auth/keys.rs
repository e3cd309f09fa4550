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

use super::{DEMO_SECRET, check_policy_names, is_temporary_id};
use crate::admin::consequences::{Consent, Consequence, key_fact};
use crate::{Error, Service};

/// The longest validity period that a client can ask for, in seconds: ten years.
const MAX_VALIDITY_SECONDS: u64 = 3653 * 24 * 3600;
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
    /// The id and the secret that the operator has chosen; `None` for random ones.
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
    /// Whether the new key may replace an existing key with that id, or reuse the id of a revoked
    /// key.
    pub may_replace: bool,
}

impl KeyRequest {
    /// Returns the consequences of issuing the key. Their text has the key's id if the client has
    /// chosen one, and otherwise its name. A random id would change when the client repeats the
    /// request, so the confirmation would never match.
    fn consequences(&self) -> Vec<Consequence> {
        let name = match &self.chosen {
            Some(chosen) => chosen.id.clone(),
            None => format!("named {:?}", self.name),
        };
        Vec::from_iter(key_fact(&name, &self.scope).begins())
    }

    /// Returns whether an existing key already has all the values that this request asks for.
    pub fn is_met_by(&self, key: &IssuedKey) -> bool {
        let has_same_terms = self.name == key.name
            && self.scope == key.scope
            && self.until == key.until
            && self.bytes == key.bytes;
        match &self.chosen {
            Some(chosen) => has_same_terms && key.secret.matches(chosen.secret.reveal()),
            None => has_same_terms,
        }
    }
}

impl Service {
    /// Fails if [`Self::issue_key`] would refuse the values of a request.
    pub fn check_key_request(&self, request: &KeyRequest) -> Result<(), Error> {
        self.require_locked()?;
        if !is_key_name(&request.name) {
            let why = format!(
                "The name of a key must have at most {MAX_NAME} bytes and no control characters."
            );
            return Err(Error::Invalid("bad-name", why));
        }
        let Some(ChosenKey { id, secret, .. }) = &request.chosen else {
            return Ok(());
        };

        if !is_chosen_id(id) {
            let why = format!(
                "The id of a key must have 3 to {MAX_NAME} characters of ASCII, and no space, \
                 quote, slash or any of :,=."
            );
            return Err(Error::Invalid("bad-id", why));
        }
        let root_key = self.settings.root_key.as_ref();
        let is_root_id = root_key.is_some_and(|root| root.id == *id);
        let is_admin_id = AdminKey::node_of(id).is_some();
        if is_root_id || is_admin_id || is_temporary_id(id) {
            let why = format!(
                "{id} is the id of the root key or of an admin key, or begins like that of a \
                 temporary key. Choose another one."
            );
            return Err(Error::Invalid("bad-id", why));
        }

        let is_too_short = secret.reveal().len() < MIN_SECRET;
        if is_too_short || !secret.is_well_formed() || secret.matches(DEMO_SECRET) {
            let why = format!(
                "A secret must have {MIN_SECRET} to {MAX_SECRET} bytes and no control characters, \
                 and differ from the demo's."
            );
            return Err(Error::Invalid("bad-secret", why));
        }
        Ok(())
    }

    /// Fails if [`Self::issue_key`] would refuse a chosen secret, because it was revoked or
    /// replaced.
    pub fn check_chosen_secret(&self, id: &str, secret: &Secret) -> Result<(), Error> {
        Ok(self.driver.access()?.ledger().check_secret(id, secret)?)
    }

    /// Issues a key. Returns when it is durable on this node, and on its way to the owner's other
    /// nodes. Repeating the request for a chosen key returns the existing key.
    pub async fn issue_key(
        &self,
        consent: &Consent,
        request: KeyRequest,
    ) -> Result<IssuedKey, Error> {
        self.check_key_request(&request)?;
        let names_policies = request.scope.names().next().is_some();
        if names_policies {
            self.barriers.pass().await?;
            check_policy_names(&*self.identities()?, &request.scope, "The key")?;
        }

        let mut id = random_key_id()?;
        let mut secret = random_secret()?;
        if let Some(chosen) = &request.chosen {
            let (already_issued, next_id) = self.check_chosen_id(&request, chosen).await?;
            if let Some(key) = already_issued {
                return Ok(key);
            }
            id = next_id;
            secret = chosen.secret.clone();
        }

        self.accept(consent, request.consequences())?;

        // The key records these two values, so that it ends when the network secret is replaced or
        // a node that knew it is expelled.
        let (owner_key, expulsions) = self.key_generation()?;
        let key = IssuedKey {
            id,
            chosen_id: request.chosen.map(|chosen| chosen.id),
            secret,
            name: request.name,
            scope: request.scope,
            until: request.until,
            bytes: request.bytes,
            issuer: self.id(),
            expulsions,
            owner_key,
            author: Some(self.blobs.author(&consent.author)),
            inherited_name: None,
        };
        let change = LedgerChange::Issue(Box::new(key.clone()));
        self.driver.change_ledger(change).await??;
        Ok(key)
    }

    /// Fails if [`Self::issue_key`] would refuse the request. Writes nothing, and does not check
    /// that the key's policies exist, because the client may be about to add them.
    pub async fn check_issue(&self, consent: &Consent, request: &KeyRequest) -> Result<(), Error> {
        self.check_key_request(request)?;
        if let Some(chosen) = &request.chosen {
            let (already_issued, _) = self.check_chosen_id(request, chosen).await?;
            if already_issued.is_some() {
                // The request is a repetition, which changes nothing.
                return Ok(());
            }
            self.check_chosen_secret(&chosen.id, &chosen.secret)?;
        }
        self.accept(consent, request.consequences())
    }

    /// Fails if another key has or had the `chosen` id, unless the request may replace that key.
    ///
    /// Returns two values. The first is the valid key with that id, if it already is what `request`
    /// asks for. The second is the [`KeyId`] that a new key would get.
    async fn check_chosen_id(
        &self,
        request: &KeyRequest,
        chosen: &ChosenKey,
    ) -> Result<(Option<IssuedKey>, KeyId), Error> {
        let (existing_key, next_id) = self.look_up_chosen(&chosen.id).await?;
        let is_id_known = !matches!(existing_key, Err(Invalid::Unknown));
        let equal_key = existing_key.ok().filter(|key| request.is_met_by(key));
        let belongs_to_other_key = is_id_known && equal_key.is_none();
        if belongs_to_other_key && !chosen.may_replace {
            let why = format!(
                "Another key has or had the id {}. `gossip-cdn apply` replaces it.",
                chosen.id
            );
            return Err(Error::Conflict("key-exists", why));
        }
        Ok((equal_key, next_id))
    }

    /// Looks up a chosen id in the ledger. Returns the valid key that has this id, or why there is
    /// none, and the [`KeyId`] that the next key with this chosen id gets.
    async fn look_up_chosen(&self, id: &str) -> Result<(Result<IssuedKey, Invalid>, KeyId), Error> {
        self.await_ledger().await?;
        let access = self.driver.access()?;
        let existing_key = access.ledger().find(id).and_then(|entry| {
            access.check_key(&entry.key, self.now())?;
            Ok(entry.key.clone())
        });
        Ok((existing_key, access.ledger().next_id(id)))
    }

    /// Lists the keys that have not been revoked, sorted by name, each with whether it is valid
    /// now.
    pub fn issued_keys(&self) -> Result<Vec<CheckedKey>, Error> {
        self.require_locked()?;
        let access = self.driver.access()?;
        let now = self.now();
        let mut keys: Vec<_> = access
            .ledger()
            .entries()
            .filter(|entry| !entry.key.is_signer())
            .map(|entry| (entry.clone(), access.check_key(&entry.key, now)))
            .collect();
        keys.sort_by(|(one, _), (other, _)| one.key.name.cmp(&other.key.name));
        Ok(keys)
    }

    /// Returns whether a key will end when the old network secret leaves the settings.
    pub fn ends_with_old_secret(&self, key: &IssuedKey) -> Result<bool, Error> {
        Ok(self.driver.access()?.ends_with_old_secret(key))
    }

    /// Revokes a key permanently, and with it all links that it has created.
    pub async fn revoke_key(&self, consent: &Consent, public_id: String) -> Result<(), Error> {
        self.require_locked()?;
        let key = match self.driver.access()?.ledger().find(&public_id) {
            Ok(entry) => entry.key.clone(),
            Err(Invalid::Revoked) => return Ok(()),
            Err(_) => return Err(LedgerError::Unknown.into()),
        };
        // A store that cannot list the links must not prevent a revocation.
        let links = self.side_effects_of_revoking(&key).await;
        let mut consequences = links.unwrap_or_default();
        consequences.extend(key_fact(&public_id, &key.scope).ends());
        self.accept(consent, consequences)?;

        let change = LedgerChange::RevokeKey(key.id);
        self.driver.change_ledger(change).await??;
        Ok(())
    }

    /// Refuses on an open node, which has no keys, shared links or invitations.
    pub fn require_locked(&self) -> Result<(), Error> {
        if self.settings.is_locked {
            return Ok(());
        }
        let why = "This node is open, so anybody can read and write, and it has no keys, shared \
                   links or invitations. To lock a new node, start it with GOSSIP_CDN_ROOT_KEY \
                   and GOSSIP_CDN_ROOT_SECRET set, or with --closed.";
        Err(Error::Conflict("open-network", why.to_owned()))
    }

    /// Returns the time `seconds` from now, rounded up to a whole second. Fails unless the period
    /// is between one second and ten years.
    pub fn expiry(&self, seconds: u64) -> Result<WallTime, Error> {
        if !(1..=MAX_VALIDITY_SECONDS).contains(&seconds) {
            return Err(Error::Invalid(
                "bad-period",
                "The validity period must be between one second and ten years.".to_owned(),
            ));
        }
        let now_seconds = self.now().0.div_ceil(1000);
        Ok(WallTime((now_seconds + seconds) * 1000))
    }
}

/// Draws the id of an issued key, in which [`LINK_BIT`] is always clear.
pub(super) fn random_key_id() -> Result<KeyId, Error> {
    let random = clock::random_bytes().map_err(Error::internal)?;
    Ok(KeyId(u64::from_be_bytes(random) & !LINK_BIT))
}

/// Draws a secret of [`SECRET_LENGTH`] hexadecimal digits.
pub(super) fn random_secret() -> Result<Secret, Error> {
    let random = clock::entropy().map_err(Error::internal)?;
    let mut digits = ContentHash(random).to_string();
    digits.truncate(SECRET_LENGTH);
    Ok(Secret::new(digits))
}
