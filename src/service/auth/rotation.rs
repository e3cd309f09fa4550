//! Replaces an access key without an interruption, and notes when each key was last used.

use std::collections::BTreeMap;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerError};
use gossip_cdn_protocol::model::grant::policy::Policy;
use gossip_cdn_protocol::model::grant::{IssuedKey, KeyId};
use parking_lot::RwLock;

use super::keys::{random_key_id, random_secret};
use crate::admin::consequences::{Consent, key_fact};
use crate::blobs::Blobs;
use crate::{Error, Service};

/// An hour in milliseconds.
const HOUR: u64 = 3600 * 1000;

/// The hour in which each issued key was last used at this node.
#[derive(Debug, Default)]
pub(super) struct KeyUses(RwLock<BTreeMap<KeyId, WallTime>>);

impl Blobs {
    /// Refuses a policy that contains the id of a rotated key's successor. Policies know a
    /// successor by the id of the original key, so such a statement would have no effect.
    pub(crate) fn check_named_keys(&self, policy: &Policy) -> Result<(), Error> {
        let access = self.driver.access()?;
        for id in policy.named_keys() {
            if let Ok(entry) = access.ledger().find(id)
                && let Some(name) = &entry.key.inherited_name
            {
                return Err(Error::BucketState(format!(
                    "The key {id} is a successor of {name}, and has that name in policies. Write \
                     {name} instead."
                )));
            }
        }
        Ok(())
    }
}

impl Service {
    /// Replaces the key `public_id` with a new one, its successor. The old key expires in `overlap`
    /// seconds. The successor inherits the old key's rights, name in policies, links and remaining
    /// quota.
    pub async fn rotate_key(
        &self,
        consent: &Consent,
        public_id: &str,
        overlap: u64,
    ) -> Result<IssuedKey, Error> {
        self.require_locked()?;
        self.await_ledger().await?;
        let access = self.driver.access()?;
        let entry = access.ledger().find(public_id).ok();
        // A signer of temporary keys belongs to the nodes, so it counts as unknown here.
        let entry = entry.filter(|entry| !entry.key.is_signer());
        let entry = entry.ok_or(LedgerError::Unknown)?;
        if entry.rotation.is_some() {
            return Err(LedgerError::Rotated.into());
        }
        if access.check_key(&entry.key, self.now()).is_err() {
            let why = "This key no longer works, so it cannot be rotated. Create a new one.";
            return Err(Error::Conflict("key-ended", why.to_owned()));
        }

        let until = match overlap {
            0 => self.now(),
            seconds => self.expiry(seconds)?,
        };
        // The successor has a new secret, so it outlasts a network secret that is being replaced.
        let (owner_key, expulsions) = access.key_generation();
        let successor = IssuedKey {
            owner_key,
            expulsions,
            id: random_key_id()?,
            chosen_id: None,
            secret: random_secret()?,
            bytes: entry.bytes_left(),
            issuer: self.id(),
            author: Some(self.blobs.author(&consent.author)),
            inherited_name: Some(entry.key.username()),
            ..entry.key.clone()
        };
        let scope = &successor.scope;
        // The consequences to confirm: the successor gains the rights, and the old key loses them.
        let begun = key_fact(&format!("that succeeds {public_id}"), scope).begins();
        let mut ended = key_fact(public_id, scope).ends();
        if let Some(ended) = &mut ended {
            ended.text += " after the overlap";
        }
        self.accept(consent, begun.into_iter().chain(ended).collect())?;

        let change = LedgerChange::Rotate(entry.key.id, until, Box::new(successor.clone()));
        self.driver.change_ledger(change).await??;
        Ok(successor)
    }

    /// Notes in memory that a client has used the issued key `id` in the current hour.
    pub(crate) fn note_use(&self, id: KeyId) {
        let hour = WallTime(self.now().0 / HOUR * HOUR);
        let uses = &self.auth.key_uses.0;
        if uses.read().get(&id) != Some(&hour) {
            uses.write().insert(id, hour);
        }
    }

    /// Writes the last use of each key to the ledger, unless the ledger has that hour already. Also
    /// forgets the uses of keys that the ledger no longer has.
    pub(crate) async fn save_uses_of_keys(&self) {
        let Ok(access) = self.driver.access() else {
            return;
        };
        let mut unsaved = Vec::new();
        self.auth.key_uses.0.write().retain(|id, hour| {
            let Ok(entry) = access.ledger().entry(*id) else {
                return false;
            };
            if entry.last_used < Some(*hour) {
                unsaved.push(LedgerChange::Use(*id, *hour));
            }
            true
        });
        for change in unsaved {
            // A use that was not saved is found again by the next call.
            drop(self.driver.change_ledger(change).await);
        }
    }
}
