//! Plans the access keys of a setup. No field of a key ever changes, so a different one replaces
//! it.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, NEVER};
use gossip_cdn_schema::setup::KeySetup;
use gossip_cdn_schema::time::{parse_rfc3339, rfc3339};
use gossip_cdn_service::auth::{ChosenKey, KeyRequest};
use gossip_cdn_service::{Error, Service};

use crate::buckets::bytes_in;
use crate::{Plan, in_entry, invalid};

/// A key, and whether it is valid now.
type HeldKey = (IssuedKey, Result<(), Invalid>);

/// The keys that are not revoked, by the ids that clients send.
pub(crate) async fn issued(service: &Service) -> Result<BTreeMap<String, HeldKey>, Error> {
    if !service.settings.is_locked {
        return Ok(BTreeMap::new());
    }
    service.await_ledger().await?;
    Ok(service
        .issued_keys()?
        .into_iter()
        .map(|(entry, validity)| (entry.key.public_id(), (entry.key, validity)))
        .collect())
}

/// The entry of a key, without its secret.
pub(crate) fn describe(key: &IssuedKey) -> KeySetup {
    KeySetup {
        name: Some(key.name.clone()).filter(|name| !name.is_empty()),
        secret: None,
        may: key.scope.clone(),
        until: (key.until != NEVER).then(|| rfc3339(key.until)),
        bytes: key.bytes.map(|bytes| bytes.to_string()),
    }
}

impl Plan<'_> {
    pub(crate) async fn plan_keys(&mut self) -> Result<(), Error> {
        let mut held = issued(self.service).await?;
        for (id, wanted) in &self.setup.keys {
            self.check_secret(id, wanted, &held)
                .map_err(|error| in_entry("key", id, error))?;
        }
        for (id, wanted) in self.setup.keys.clone() {
            self.plan_key(&id, wanted, held.remove(&id))
                .map_err(|error| in_entry("key", &id, error))?;
        }
        if self.prunes {
            for (id, (key, _)) in held {
                self.difference.add("key", &id, Some(describe(&key)), None);
                self.revoked_keys.push(id);
            }
        }
        Ok(())
    }

    /// A secret that was revoked or replaced may have leaked, so a file that still has it must not
    /// bring it back.
    fn check_secret(
        &self,
        id: &str,
        wanted: &KeySetup,
        held: &BTreeMap<String, HeldKey>,
    ) -> Result<(), Error> {
        let Some(secret) = &wanted.secret else {
            return Ok(());
        };
        if held.get(id).is_some_and(|(key, _)| key.secret == *secret) {
            return Ok(());
        }
        for (other, (_, validity)) in held.iter().filter(|(_, (key, _))| key.secret == *secret) {
            let next_secret = self
                .setup
                .keys
                .get(other)
                .and_then(|key| key.secret.as_ref());
            if *validity == Err(Invalid::Exposed) || next_secret.is_some_and(|next| next != secret)
            {
                return Err(invalid(format!(
                    "This is the old secret of the key {other}. Choose a new one."
                )));
            }
        }
        self.service.check_chosen_secret(id, secret)
    }

    fn plan_key(
        &mut self,
        id: &str,
        mut wanted: KeySetup,
        held: Option<HeldKey>,
    ) -> Result<(), Error> {
        let before = held.as_ref().map(|(key, _)| KeySetup {
            secret: Some(key.secret.clone()),
            ..describe(key)
        });
        wanted.secret = wanted.secret.or_else(|| before.as_ref()?.secret.clone());
        if let Some(kept) = before.clone().filter(|_| !self.prunes) {
            wanted = KeySetup {
                name: wanted.name.or(kept.name),
                until: wanted.until.or(kept.until),
                bytes: wanted.bytes.or(kept.bytes),
                ..wanted
            };
        }
        let secret = wanted.secret.clone().ok_or_else(|| {
            invalid(r#"A new key needs a secret, such as secret = { from_env = "NAME" }."#)
        })?;
        let until = wanted.until.as_deref().map_or(Some(NEVER), parse_rfc3339);
        let request = KeyRequest {
            name: wanted.name.clone().unwrap_or_default(),
            scope: wanted.may.clone(),
            until: until
                .ok_or_else(|| invalid("until must be a time such as 2030-01-31T00:00:00Z."))?,
            chosen: Some(ChosenKey {
                id: id.to_owned(),
                secret: secret.clone(),
                may_replace: true,
            }),
            bytes: bytes_in(wanted.bytes.clone())?,
        };
        match held {
            Some((key, Err(Invalid::Exposed))) if key.secret == secret => Err(invalid(
                "An expelled node knows this secret. Choose a new one.",
            )),
            Some((key, _)) if request.is_met_by(&key) => Ok(()),
            Some((key, _)) if key.chosen_id.is_none() => Err(invalid(
                "A key with a generated id cannot change. Declare one with another id.",
            )),
            Some(_) | None => {
                self.service.check_key_request(&request)?;
                self.difference.add("key", id, before, Some(wanted));
                self.new_keys.push(request);
                Ok(())
            }
        }
    }
}
