//! An owner's named policies, its identity providers, and the roles that their users get (proposals
//! 0086 and 0088). One system record has them all.
//!
//! 1. A role names at least one claim, because a public provider issues tokens to everybody.
//! 2. A session names the random id of each of its roles. That id changes with the role's claims
//!    and with the settings of its provider, which ends the session.
//! 3. The settings of a provider are encrypted, because guests have all records.

pub mod jwt;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::encryption::{Encrypted, SecretField};
use crate::grant::author::Authors;
use crate::grant::link::LINK_BIT;
use crate::grant::policy::{Claim, Claims, Policy};
use crate::grant::scope::KeyScope;
use crate::grant::{KeyId, MAX_NAME, Secret};
use crate::ids::{BlobId, first_eight};
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::record::{Record, json};

/// The most bytes that all policies, roles and providers of an owner take as JSON.
pub const MAX_IDENTITIES: usize = 256 << 10;
/// The claims that say nothing about the subject of a token.
const COMMON_CLAIMS: [&str; 2] = ["iss", "aud"];

/// The policies, roles and providers of an owner, each by its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Identities {
    /// The policies that keys and roles can name.
    pub policies: BTreeMap<String, Policy>,
    /// The roles.
    pub roles: BTreeMap<String, Role>,
    /// The identity providers.
    pub providers: BTreeMap<String, Encrypted<Provider>>,
    /// Who has made each of these.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authors: Option<Encrypted<Authors>>,
}

/// The rights that some users of a provider get.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// A random number that the sessions of this role must have.
    pub id: u64,
    /// The name of the provider.
    pub provider: String,
    /// Each of these claims must have that value, or be a list that has it.
    pub claims: BTreeMap<String, String>,
    /// What the role may do.
    pub scope: KeyScope,
}

/// An issuer of OpenID Connect tokens.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Provider {
    /// Its URL, exactly as its tokens have it.
    pub issuer: String,
    /// The id of the console at the provider. With it, people can sign in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// The secret that goes with `client_id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// The scopes that a sign-in asks for. The default is those of `openid`, `profile`, `email` and
    /// `groups` that the provider has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    /// For whom a workload's token must be meant. The default is `client_id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// The authority of its certificate in PEM, if the machines do not trust that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// Its public keys as a JSON Web Key Set, if the nodes cannot fetch them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwks: Option<String>,
}

/// A person or a workload for whom a provider has vouched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subject {
    /// `PROVIDER:SUB`.
    pub name: String,
    /// The id of each of its roles, by the role's name.
    pub roles: BTreeMap<String, u64>,
    /// What the provider has said about it.
    pub claims: Claims,
}

impl SecretField for Provider {
    const NAME: &str = "provider";
}

impl SecretField for Subject {
    const NAME: &str = "subject";
}

/// Returns whether a policy, a role or a provider may have this name. As at AWS, it has letters,
/// digits and `+=,.@_-`.
pub fn is_identity_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte);
    // A URL cannot have the segments `.` and `..`.
    (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('.')
}

impl Identities {
    /// Returns the GUID of the record that has the identities of `owner`.
    pub fn blob(owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, "identities", true)
    }

    /// Returns the identities in `record`. Concurrent versions are merged so that nobody gains a
    /// right that one of them has taken away.
    pub fn of(record: &Record) -> Self {
        let mut merged: Option<Self> = None;
        for version in record.versions() {
            let Some(SystemRecord::Identities(identities)) = version.content.system() else {
                continue;
            };
            merged = Some(match merged {
                Some(merged) => merged.restricted_by(identities),
                None => identities.clone(),
            });
        }
        merged.unwrap_or_default()
    }

    /// Merges two concurrent versions into one that allows no more than either.
    fn restricted_by(mut self, other: &Self) -> Self {
        for (name, theirs) in &other.policies {
            // A policy that only one version has stays as it is.
            let ours = self.policies.get(name).unwrap_or(theirs);
            // If no statement remains, the name stays with an empty policy.
            let stricter = Policy::stricter(Some(ours), Some(theirs)).unwrap_or_default();
            self.policies.insert(name.clone(), stricter);
        }
        // A role on which the versions differ may be one that denies, so removing only that role
        // could give somebody a right. All roles of its provider are removed instead.
        let mut disputed_providers = Vec::new();
        for (name, role) in self.roles.iter().chain(&other.roles) {
            if self.roles.get(name) != other.roles.get(name) {
                disputed_providers.push(role.provider.clone());
            }
        }
        self.roles
            .retain(|_, role| !disputed_providers.contains(&role.provider));
        // A provider stays only if both versions have it with the same settings.
        self.providers
            .retain(|name, provider| other.providers.get(name) == Some(provider));
        self
    }

    /// Returns whether the names and the size are within their limits.
    pub fn is_well_formed(&self) -> bool {
        let names = self.policies.keys().chain(self.roles.keys());
        let mut names = names.chain(self.providers.keys());
        let size = json::size(&(&self.policies, &self.roles, &self.providers));
        names.all(|name| is_identity_name(name)) && size <= MAX_IDENTITIES
    }

    /// Returns the roles of `subject` with their names; `None` if its session has ended, because
    /// one of them was removed or replaced.
    pub fn roles_of<'a>(&'a self, subject: &'a Subject) -> Option<Vec<(&'a str, &'a Role)>> {
        let mut roles = Vec::new();
        for (name, id) in &subject.roles {
            let role = self.roles.get(name).filter(|role| role.id == *id)?;
            roles.push((name.as_str(), role));
        }
        Some(roles)
    }

    /// Returns the roles that `subject` does not have, but whose `Deny` statements apply to it.
    /// These are the roles of its provider that none of its claims contradicts.
    ///
    /// A missing claim contradicts nothing, because a person can ask their provider for fewer
    /// claims.
    pub fn other_roles_of<'a>(
        &'a self,
        subject: &'a Subject,
    ) -> impl Iterator<Item = (&'a String, &'a Role)> {
        // The name is `PROVIDER:SUBJECT`.
        let provider = subject.name.split_once(':').map(|(provider, _)| provider);
        let is_compatible = |(name, value): (&String, &String)| {
            let claim = subject.claims.get(name);
            claim.is_none_or(|claim| *claim == Claim::Omitted || claim.has(value))
        };
        self.roles.iter().filter(move |(name, role)| {
            Some(role.provider.as_str()) == provider
                && !subject.roles.contains_key(*name)
                && role.claims.iter().all(is_compatible)
        })
    }
}

impl Role {
    /// Returns whether the role requires a claim other than `iss` and `aud`, which all users of its
    /// provider share.
    pub fn names_a_claim(&self) -> bool {
        let mut names = self.claims.keys();
        names.any(|name| !COMMON_CLAIMS.contains(&name.as_str()))
    }

    /// Returns whether a user of `provider` with these `claims` gets the role: the user must have
    /// every claim that the role requires. A role that requires no distinguishing claim admits
    /// nobody.
    pub fn admits(&self, provider: &str, claims: &Claims) -> bool {
        let holds = |(name, value): (&String, &String)| {
            claims.get(name).is_some_and(|claim| claim.has(value))
        };
        self.provider == provider && self.names_a_claim() && self.claims.iter().all(holds)
    }
}

impl Provider {
    /// Returns for whom the token of a workload must be meant.
    pub fn audience(&self) -> Option<&str> {
        self.audience.as_deref().or(self.client_id.as_deref())
    }
}

impl Subject {
    /// Returns the number under which pools and links know this subject. It differs from those of
    /// all issued keys, of the admin key and of the root key.
    pub fn number(&self) -> KeyId {
        // No issued key has `LINK_BIT`, and neither the admin key nor the root key has the bit
        // `0b10`.
        KeyId(LINK_BIT | first_eight(&blake3::hash(self.name.as_bytes())) | 0b10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_roles(roles: &[(&str, &str)]) -> Identities {
        let mut identities = Identities::default();
        for &(name, provider) in roles {
            let role = Role {
                id: 1,
                provider: provider.to_owned(),
                claims: [("groups".to_owned(), name.to_owned())].into(),
                scope: KeyScope::default(),
            };
            identities.roles.insert(name.to_owned(), role);
        }
        identities
    }

    #[test]
    fn a_merge_that_loses_a_role_loses_all_roles_of_its_provider() {
        let old = with_roles(&[("all", "office"), ("deploy", "ci")]);
        let new = with_roles(&[("all", "office"), ("deploy", "ci"), ("interns", "office")]);
        let expected = with_roles(&[("deploy", "ci")]);
        assert_eq!(old.clone().restricted_by(&new), expected);
        assert_eq!(new.restricted_by(&old), expected);
    }
}
