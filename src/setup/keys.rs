//! Plans the access keys of a setup. An issued key never changes, so a changed entry issues a new
//! key that replaces the old one.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_protocol::model::grant::identity::Identities;
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, NEVER};
use gossip_cdn_schema::setup::KeySetup;
use gossip_cdn_schema::time::{parse_rfc3339, rfc3339};
use gossip_cdn_service::admin::consequences::key_fact;
use gossip_cdn_service::auth::{ChosenKey, KeyRequest, check_policy_names};
use gossip_cdn_service::{Error, Service};

use crate::buckets::parse_size;
use crate::identities::split_scope;
use crate::{Plan, in_entry, invalid};

/// A key that the network has issued and not revoked.
pub(crate) struct ExistingKey {
    pub(crate) key: IssuedKey,
    /// Whether an expelled node knows the secret.
    pub(crate) is_exposed: bool,
    /// The key that replaces it, if it was rotated.
    pub(crate) successor: Option<KeyId>,
}

/// Returns the keys that are not revoked, by the ids that clients send. An open node has none.
pub(crate) async fn existing(service: &Service) -> Result<BTreeMap<String, ExistingKey>, Error> {
    let mut keys = BTreeMap::new();
    if !service.settings.is_locked {
        return Ok(keys);
    }
    service.await_ledger().await?;
    for (entry, validity) in service.issued_keys()? {
        let successor = entry.rotation.map(|rotation| rotation.successor);
        let key = entry.key;
        let is_exposed = validity == Err(Invalid::Exposed);
        keys.insert(
            key.public_id(),
            ExistingKey {
                key,
                is_exposed,
                successor,
            },
        );
    }
    Ok(keys)
}

/// Returns the entry of a setup for `key`, without its secret.
pub(crate) fn describe(key: &IssuedKey) -> KeySetup {
    let (may, policies) = split_scope(&key.scope);
    KeySetup {
        name: (!key.name.is_empty()).then(|| key.name.clone()),
        secret: None,
        may,
        policies,
        until: (key.until != NEVER).then(|| rfc3339(key.until)),
        bytes: key.bytes.map(|bytes| bytes.to_string()),
    }
}

impl Plan<'_> {
    /// Plans which keys to issue and, when pruning, which to revoke.
    pub(crate) async fn plan_keys(&mut self, identities: &Identities) -> Result<(), Error> {
        let mut existing_keys = existing(self.service).await?;
        for (id, entry) in &self.setup.keys {
            check_not_rotated(existing_keys.get(id)).map_err(|error| in_entry("key", id, error))?;
            self.check_secret(id, entry, &existing_keys)
                .map_err(|error| in_entry("key", id, error))?;
        }
        for (id, entry) in self.setup.keys.clone() {
            let existing = existing_keys.remove(&id);
            let old_key = existing.as_ref().map(|existing| existing.key.clone());
            let is_issued = self
                .plan_key(&id, entry, existing, identities)
                .map_err(|error| in_entry("key", &id, error))?;
            if is_issued && let Some(replaced) = old_key {
                self.plan_end_of(&replaced).await?;
            }
        }

        // The keys that remain are not in the setup.
        if self.prunes {
            for (id, ExistingKey { key, .. }) in existing_keys {
                self.difference.add("key", &id, Some(describe(&key)), None);
                self.revoked_keys.push(id);
                self.plan_end_of(&key).await?;
            }
        }
        Ok(())
    }

    /// Adds the consequences of revoking or replacing `key`: its rights end, and so do its links.
    async fn plan_end_of(&mut self, key: &IssuedKey) -> Result<(), Error> {
        let end_of_links = self.service.side_effects_of_revoking(key).await?;
        let end_of_rights = key_fact(&key.public_id(), &key.scope).ends();
        self.consequences.extend(end_of_links);
        self.consequences.extend(end_of_rights);
        Ok(())
    }

    /// Fails if `entry` would give the key `id` a secret that was revoked, replaced or exposed, or
    /// that this setup replaces in another key. Such a secret may have leaked, so a file that still
    /// has it must not bring it back.
    fn check_secret(
        &self,
        id: &str,
        entry: &KeySetup,
        existing_keys: &BTreeMap<String, ExistingKey>,
    ) -> Result<(), Error> {
        let Some(secret) = &entry.secret else {
            return Ok(());
        };
        let is_unchanged = existing_keys
            .get(id)
            .is_some_and(|existing| existing.key.secret == *secret);
        if is_unchanged {
            return Ok(());
        }

        for (other_id, other) in existing_keys {
            if other.key.secret != *secret {
                continue;
            }
            let other_entry = self.setup.keys.get(other_id);
            let next_secret = other_entry.and_then(|entry| entry.secret.as_ref());
            let is_being_replaced = next_secret.is_some_and(|next| next != secret);
            if other.is_exposed || is_being_replaced {
                return Err(invalid(format!(
                    "This is the old secret of the key {other_id}. Choose a new one."
                )));
            }
        }
        self.service.check_chosen_secret(id, secret)
    }

    /// Plans to issue the key `id`, unless the `existing` key with that id already matches `entry`.
    /// Returns whether the plan issues it.
    fn plan_key(
        &mut self,
        id: &str,
        mut entry: KeySetup,
        existing: Option<ExistingKey>,
        identities: &Identities,
    ) -> Result<bool, Error> {
        // An entry without a secret keeps the current one. Its other optional settings are kept
        // only without pruning.
        let before = existing.as_ref().map(|ExistingKey { key, .. }| KeySetup {
            secret: Some(key.secret.clone()),
            ..describe(key)
        });
        if let Some(before) = before.clone() {
            entry.secret = entry.secret.or(before.secret);
            if !self.prunes {
                // Keep the policies and the limits that the entry leaves out. They may deny
                // something, so dropping them could widen the key's rights.
                entry.policies = entry.policies.or(before.policies);
                for permission in before.may {
                    if permission.starts_with("limit:") && !entry.may.contains(&permission) {
                        entry.may.push(permission);
                    }
                }
                entry.name = entry.name.or(before.name);
                entry.until = entry.until.or(before.until);
                entry.bytes = entry.bytes.or(before.bytes);
            }
        }
        let request = key_request(id, &entry)?;
        check_policy_names(identities, &request.scope, "It")?;
        // Bring the entry into the form of `before`, so that the difference shows only real
        // changes.
        (entry.may, entry.policies) = split_scope(&request.scope);

        // A key is exposed if an expelled node knows its secret.
        if let Some(ExistingKey {
            key, is_exposed, ..
        }) = existing
        {
            if is_exposed && entry.secret.as_ref() == Some(&key.secret) {
                return Err(invalid(
                    "An expelled node knows this secret. Choose a new one.",
                ));
            }
            if request.is_met_by(&key) {
                return Ok(false);
            }
            if key.chosen_id.is_none() {
                return Err(invalid(
                    "A key with a generated id cannot change. Declare one with another id.",
                ));
            }
        }

        self.service.check_key_request(&request)?;
        self.difference.add("key", id, before, Some(entry));
        self.consequences
            .extend(key_fact(id, &request.scope).begins());
        self.new_keys.push(request);
        Ok(true)
    }
}

/// Fails if the `existing` key was rotated. Issuing it again, with any secret, would cancel its
/// expiry, and a new secret would also end the old one before the overlap is over.
fn check_not_rotated(existing: Option<&ExistingKey>) -> Result<(), Error> {
    match existing.and_then(|existing| existing.successor) {
        Some(successor) => Err(invalid(format!(
            "It was rotated. Name its successor {successor} instead, without a secret."
        ))),
        None => Ok(()),
    }
}

/// Converts an entry of a setup to a request that issues the key `id`, or replaces it.
fn key_request(id: &str, entry: &KeySetup) -> Result<KeyRequest, Error> {
    let secret = entry.secret.clone().ok_or_else(|| {
        invalid(r#"A new key needs a secret, such as secret = { from_env = "NAME" }."#)
    })?;
    let until = match &entry.until {
        Some(text) => parse_rfc3339(text)
            .ok_or_else(|| invalid("until must be a time such as 2030-01-31T00:00:00Z."))?,
        None => NEVER,
    };
    Ok(KeyRequest {
        name: entry.name.clone().unwrap_or_default(),
        scope: KeyScope::with_policies(&entry.may, entry.policies.as_deref().unwrap_or_default())?,
        until,
        chosen: Some(ChosenKey {
            id: id.to_owned(),
            secret,
            may_replace: true,
        }),
        bytes: parse_size(entry.bytes.as_deref())?,
    })
}
