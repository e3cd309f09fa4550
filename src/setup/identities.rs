//! Plans the policies, the roles and the identity providers of a setup.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::grant::identity::{Identities, Provider};
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_schema::setup::{RoleSetup, Setup};
use gossip_cdn_service::admin::consequences::{compare, identity_facts};
use gossip_cdn_service::auth::{check_identities, set_policy, set_role};
use gossip_cdn_service::{Error, Service};

use crate::{Plan, in_entry};

/// Returns the policies, the roles and the providers of the network as a setup, without secrets.
pub fn export_identities(service: &Service) -> Result<Setup, Error> {
    let mut setup = describe(service, &*service.identities()?)?;
    for provider in setup.providers.values_mut() {
        provider.secret = None;
    }
    Ok(setup)
}

/// Splits `scope` into the two fields of an entry in a setup: `may`, with the permissions, and
/// `policies`, with the names of the policies or `None`.
pub(crate) fn split_scope(scope: &KeyScope) -> (Vec<String>, Option<Vec<String>>) {
    let mut may = scope.entries();
    may.retain(|entry| !entry.starts_with("policy:"));
    let policies = scope.policies();
    (may, (!policies.is_empty()).then(|| policies.to_vec()))
}

/// Returns `identities` as a setup, with the secrets of the providers.
fn describe(service: &Service, identities: &Identities) -> Result<Setup, Error> {
    let mut setup = Setup::default();
    for (name, policy) in &identities.policies {
        setup
            .policies
            .insert(name.clone(), policy.text().to_owned());
    }
    for (name, role) in &identities.roles {
        let (may, policies) = split_scope(&role.scope);
        let entry = RoleSetup {
            provider: role.provider.clone(),
            claims: role.claims.clone(),
            may,
            policies,
        };
        setup.roles.insert(name.clone(), entry);
    }
    for name in identities.providers.keys() {
        if let Some(provider) = service.provider(identities, name)? {
            setup.providers.insert(name.clone(), provider);
        }
    }
    Ok(setup)
}

/// Wraps the text of each policy of `setup` in an object with one field, `document`. The plan's
/// list of differences can only compare objects, field by field.
fn policy_entries(setup: &Setup) -> BTreeMap<String, serde_json::Value> {
    let mut entries = BTreeMap::new();
    for (name, text) in &setup.policies {
        entries.insert(name.clone(), serde_json::json!({ "document": text }));
    }
    entries
}

impl Plan<'_> {
    /// Plans the changes of the identities, and returns them as they will be afterwards.
    pub(crate) fn plan_identities(&mut self) -> Result<Identities, Error> {
        let before = self.service.identities()?;
        let mut after = Identities::clone(&before);
        self.set_identities(&mut after)?;
        self.prune_policies(&mut after);
        check_identities(&after)?;
        self.changes_identities = after != *before;
        let consequences = compare(&identity_facts(&before), &identity_facts(&after));
        self.consequences.extend(consequences);

        let old = describe(self.service, &before)?;
        let new = describe(self.service, &after)?;
        let difference = &mut self.difference;
        difference.add_all("policy", &policy_entries(&old), &policy_entries(&new));
        difference.add_all("provider", &old.providers, &new.providers);
        difference.add_all("role", &old.roles, &new.roles);
        Ok(after)
    }

    /// Writes the setup's policies, providers and roles into `identities`. When pruning, removes
    /// the other providers and roles. [`Self::prune_policies`] removes the other policies later,
    /// after the keys that name them are revoked.
    pub(crate) fn set_identities(&self, identities: &mut Identities) -> Result<(), Error> {
        let setup = &self.setup;
        if !setup.policies.is_empty() || !setup.providers.is_empty() {
            self.service.require_locked()?;
        }
        if self.prunes {
            identities
                .roles
                .retain(|name, _| setup.roles.contains_key(name));
            let providers = &mut identities.providers;
            providers.retain(|name, _| setup.providers.contains_key(name));
        }
        for (name, text) in &setup.policies {
            set_policy(identities, name, text).map_err(|error| in_entry("policy", name, error))?;
        }
        for (name, entry) in &setup.providers {
            let mut provider = entry.clone();
            if let Some(old) = self.service.provider(identities, name)? {
                self.keep_settings(&mut provider, old);
            }
            self.service
                .set_provider(identities, name, &provider)
                .map_err(|error| in_entry("provider", name, error))?;
        }
        for (name, entry) in &setup.roles {
            let mut entry = entry.clone();
            if let Some(old) = identities.roles.get(name)
                && !self.prunes
            {
                // Without pruning, a role keeps its policies if its entry names none.
                let (_, old_policies) = split_scope(&old.scope);
                entry.policies = entry.policies.or(old_policies);
            }
            set_role(identities, name, &entry).map_err(|error| in_entry("role", name, error))?;
        }
        Ok(())
    }

    /// Fills in the settings that the entry `provider` leaves out, from the `old` ones. Keeps
    /// nothing if the issuer has changed. When pruning, keeps at most the secret.
    fn keep_settings(&self, provider: &mut Provider, old: Provider) {
        if old.issuer != provider.issuer {
            return;
        }
        if !self.prunes {
            provider.audience = provider.audience.take().or(old.audience);
            provider.ca = provider.ca.take().or_else(|| old.ca.clone());
            provider.jwks = provider.jwks.take().or(old.jwks);
            provider.client_id = provider.client_id.take().or_else(|| old.client_id.clone());
            provider.scopes = provider.scopes.take().or(old.scopes);
        }
        // The secret stays even when pruning. But it is dropped if the client id or the trusted CA
        // changes, because it could then go to somebody else.
        if old.client_id == provider.client_id && old.ca == provider.ca {
            provider.secret = provider.secret.take().or(old.secret);
        }
    }

    /// Removes the policies that the setup leaves out, if the plan prunes.
    pub(crate) fn prune_policies(&self, identities: &mut Identities) {
        if self.prunes {
            let policies = &mut identities.policies;
            policies.retain(|name, _| self.setup.policies.contains_key(name));
        }
    }
}
