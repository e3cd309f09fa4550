//! Changes the named policies, the roles and the identity providers. The caller has checked that
//! the client may manage access.
//!
//! 1. No role names a missing provider or policy.
//! 2. A policy that a key names cannot be removed.

use std::sync::Arc;

use gossip_cdn_platform::{clock, http};
use gossip_cdn_protocol::model::grant::identity::jwt::KeySet;
use gossip_cdn_protocol::model::grant::identity::{
    Identities, MAX_IDENTITIES, Provider, Role, is_identity_name,
};
use gossip_cdn_protocol::model::grant::policy::Policy;
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::owner::system::SystemRecord;
use gossip_cdn_schema::setup::RoleSetup;

use crate::admin::consequences::{Consent, compare, identity_facts};
use crate::{Error, Service};

impl Service {
    /// Returns the policies, roles and providers, as this node has them.
    pub fn identities(&self) -> Result<Arc<Identities>, Error> {
        self.blobs.authorizer.identities()
    }

    /// Returns the settings of the provider `name`, with its secret; `None` if there is none.
    pub fn provider(&self, identities: &Identities, name: &str) -> Result<Option<Provider>, Error> {
        let Some(stored) = identities.providers.get(name) else {
            return Ok(None);
        };
        let blob = Identities::blob(self.buckets.owner);
        Ok(Some(self.encryption.keyring()?.decrypt(blob, stored)?))
    }

    /// Changes the identities by compare-and-swap, and waits until the live members know it.
    /// `change` runs again if a concurrent write came first.
    pub async fn change_identities(
        &self,
        consent: &Consent,
        change: impl Fn(&mut Identities) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.require_locked()?;
        let blob = Identities::blob(self.buckets.owner);
        let writing = self.change_system_record(blob, |record| {
            let before = Identities::of(record);
            let mut after = before.clone();
            change(&mut after)?;
            check_identities(&after)?;
            let old_facts = identity_facts(&before);
            let new_facts = identity_facts(&after);
            self.accept(consent, compare(&old_facts, &new_facts))?;
            let authors = before.authors.as_ref();
            after.authors =
                self.blobs
                    .updated_authors(blob, authors, &consent.author, &old_facts, &new_facts);
            let is_changed = after != before;
            let record_to_write = is_changed.then_some(SystemRecord::Identities(after));
            // `change_system_record` writes the first value, and returns the second.
            Ok((record_to_write, is_changed))
        });
        let is_changed = writing.await?;
        if is_changed {
            self.blobs.make_visible(blob).await;
        }
        Ok(())
    }

    /// Fails if [`Self::change_identities`] would refuse the change now. Writes nothing.
    pub async fn check_identities_change(
        &self,
        consent: &Consent,
        change: impl Fn(&mut Identities) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.require_locked()?;
        self.barriers.pass().await?;
        let before = self.identities()?;
        let mut after = Identities::clone(&before);
        change(&mut after)?;
        check_identities(&after)?;
        self.accept(
            consent,
            compare(&identity_facts(&before), &identity_facts(&after)),
        )
    }

    /// Adds or replaces the provider `name` in `identities`. If its settings change, its roles get
    /// new ids, which ends their sessions.
    pub fn set_provider(
        &self,
        identities: &mut Identities,
        name: &str,
        provider: &Provider,
    ) -> Result<(), Error> {
        check_provider(provider)?;
        if self.provider(identities, name)?.as_ref() == Some(provider) {
            return Ok(());
        }
        let blob = Identities::blob(self.buckets.owner);
        let stored = self.encryption.keyring()?.encrypt(blob, provider)?;
        identities.providers.insert(name.to_owned(), stored);
        for role in identities.roles.values_mut() {
            if role.provider == name {
                role.id = random_id()?;
            }
        }
        Ok(())
    }

    /// Removes the policy `name`, unless a key or a role names it.
    pub async fn remove_policy(&self, consent: &Consent, name: &str) -> Result<(), Error> {
        self.await_ledger().await?;
        self.change_identities(consent, |identities| {
            for (entry, validity) in self.issued_keys()? {
                if validity.is_ok() && entry.key.scope.names().any(|named| named == name) {
                    let id = entry.key.public_id();
                    let why = format!("The key {id} has the policy {name}. Revoke that key first.");
                    return Err(Error::Conflict("in-use", why));
                }
            }
            // If a role still names the policy, `change_identities` refuses the result.
            require_found("policy", name, identities.policies.remove(name))
        })
        .await
    }

    /// Removes the role `name`, which ends its sessions and their links.
    pub async fn remove_role(&self, consent: &Consent, name: &str) -> Result<(), Error> {
        let remove = |all: &mut Identities| require_found("role", name, all.roles.remove(name));
        // Try the removal on a copy, so that the client confirms the end of the links too.
        self.barriers.pass().await?;
        let before = self.identities()?;
        let mut after = Identities::clone(&before);
        remove(&mut after)?;
        let mut consequences = compare(&identity_facts(&before), &identity_facts(&after));
        consequences.extend(self.side_effects_of_roles(&after).await?);
        self.accept(consent, consequences)?;
        self.change_identities(consent, remove).await
    }

    /// Removes the provider `name`, unless a role names it.
    pub async fn remove_provider(&self, consent: &Consent, name: &str) -> Result<(), Error> {
        // If a role still names the provider, `change_identities` refuses the result.
        self.change_identities(consent, |all| {
            require_found("provider", name, all.providers.remove(name))
        })
        .await
    }
}

/// Adds or replaces the policy `name`.
pub fn set_policy(identities: &mut Identities, name: &str, text: &str) -> Result<(), Error> {
    let policy = Policy::of_key(text).map_err(|why| {
        Error::Invalid(
            "bad-policy",
            format!("The policy cannot be enforced: {why}."),
        )
    })?;
    identities.policies.insert(name.to_owned(), policy);
    Ok(())
}

/// Adds or replaces the role `name`. If its provider or its claims change, it gets a new id, which
/// ends its sessions.
pub fn set_role(identities: &mut Identities, name: &str, setup: &RoleSetup) -> Result<(), Error> {
    let mut role = Role {
        id: random_id()?,
        provider: setup.provider.clone(),
        claims: setup.claims.clone(),
        scope: KeyScope::with_policies(&setup.may, setup.policies.as_deref().unwrap_or_default())?,
    };
    if !role.names_a_claim() {
        return Err(invalid(
            "A role needs a claim other than iss and aud, such as claims = { groups = \"staff\" }. \
             Otherwise all users of the provider would get it.",
        ));
    }
    if !role.scope.limits().is_empty() {
        return Err(invalid("Only a key can have a limit."));
    }
    if let Some(old) = identities.roles.get(name)
        && old.provider == role.provider
        && old.claims == role.claims
    {
        role.id = old.id;
    }
    identities.roles.insert(name.to_owned(), role);
    Ok(())
}

/// Fails if a name is invalid, if the identities are too large, or if a role names a provider or a
/// policy that they lack.
pub fn check_identities(identities: &Identities) -> Result<(), Error> {
    let names = identities.policies.keys().chain(identities.roles.keys());
    for name in names.chain(identities.providers.keys()) {
        if !is_identity_name(name) {
            return Err(invalid(&format!(
                "{name:?} is not a valid name. Use up to 64 letters, digits and +=,.@_-."
            )));
        }
    }
    if !identities.is_well_formed() {
        return Err(invalid(&format!(
            "All policies, roles and providers must fit into {MAX_IDENTITIES} bytes. Let several \
             keys share a policy, with ${{aws:username}}."
        )));
    }
    for (name, role) in &identities.roles {
        let holder = format!("The role {name}");
        if !identities.providers.contains_key(&role.provider) {
            let why = format!("{holder} needs the provider {}.", role.provider);
            return Err(Error::Conflict("in-use", why));
        }
        check_policy_names(identities, &role.scope, &holder)?;
    }
    Ok(())
}

/// Fails if `scope` names a policy that `identities` lack. `holder` begins the error's sentence.
pub fn check_policy_names(
    identities: &Identities,
    scope: &KeyScope,
    holder: &str,
) -> Result<(), Error> {
    let mut names = scope.names();
    match names.find(|name| !identities.policies.contains_key(*name)) {
        Some(name) => {
            let why = format!("{holder} needs the policy {name}. See `gossip-cdn key policy ls`.");
            Err(Error::Conflict("no-policy", why))
        }
        None => Ok(()),
    }
}

/// Fails if the settings of a provider are incomplete, unsafe or malformed. Does not call the
/// provider.
fn check_provider(provider: &Provider) -> Result<(), Error> {
    // The node calls the issuer to fetch its keys, or to sign people in. Otherwise the issuer is
    // only a name, and need not be a URL.
    let is_called = provider.jwks.is_none() || provider.client_id.is_some();
    if provider.issuer.is_empty() || (is_called && !http::is_confidential(&provider.issuer)) {
        return Err(invalid(
            "The issuer must be a URL with https://, or with http:// on this machine.",
        ));
    }
    if provider.audience().is_none_or(str::is_empty) {
        return Err(invalid(
            "A provider needs an audience or a client_id. Otherwise a token for any other service \
             would do.",
        ));
    }
    if provider.client_id.is_none() && (provider.secret.is_some() || provider.scopes.is_some()) {
        return Err(invalid("A secret or scopes need a client_id."));
    }
    if let Some(keys) = &provider.jwks
        && KeySet::parse(keys.as_bytes()).is_none()
    {
        return Err(invalid("jwks is not a JSON Web Key Set."));
    }
    if let Some(pem) = &provider.ca
        && gossip_cdn_platform::tls::trusting(pem).is_none()
    {
        return Err(invalid("ca is not a certificate in PEM."));
    }
    Ok(())
}

/// Fails if a removal has found no `entry`. `kind` and `name` describe it in the error.
fn require_found<T>(kind: &str, name: &str, entry: Option<T>) -> Result<(), Error> {
    if entry.is_none() {
        let why = format!("There is no {kind} {name}.");
        return Err(Error::NotFound("unknown-name", why));
    }
    Ok(())
}

fn random_id() -> Result<u64, Error> {
    let random = clock::random_bytes().map_err(Error::internal)?;
    Ok(u64::from_be_bytes(random))
}

fn invalid(why: &str) -> Error {
    Error::Invalid("bad-settings", why.to_owned())
}
