//! What the ledger knows about the admin and root keys, so that their invitations and links end
//! with them at every node.
//!
//! These keys are in the configuration of a node. The ledger knows each by its *alias*, the random
//! id by which that node names the key as a creator.

use serde::{Deserialize, Serialize};

use super::{Ledger, LedgerError, keep_latest};
use crate::grant::author::Author;
use crate::grant::link::LINK_BIT;
use crate::grant::{KeyId, NEVER};
use crate::ids::{PublicKey, first_eight};
use crate::owner::is_name;
use crate::time::WallTime;

/// The maximum number of unexpired invitations that a node will create.
pub const MAX_INVITATIONS: usize = 256;
/// The maximum number of invitations kept. The margin is for those that nodes create concurrently.
pub(super) const MAX_KEPT_INVITATIONS: usize = 300;
/// The maximum number of aliases of root keys kept.
pub(super) const MAX_ROOT_ALIASES: usize = 1024;

/// An invitation that was created, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IssuedInvitation {
    /// The alias of the key that has created it.
    pub creator: KeyId,
    /// The id of that key, and the time.
    pub author: Author,
    /// When it expires.
    pub until: WallTime,
    /// How many nodes may join with it.
    pub nodes: u32,
    /// The name of the guest whom it invites, if any.
    pub guest: Option<String>,
}

/// The root key behind an alias.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RootAlias {
    /// A hash of the key, which is equal at all nodes that have it.
    pub fingerprint: KeyId,
    /// When the alias was drawn.
    pub since: WallTime,
}

impl IssuedInvitation {
    /// Returns the id of the invitation whose public key is `key`. It is revoked like a link.
    pub fn id(key: PublicKey) -> KeyId {
        KeyId(LINK_BIT | first_eight(&blake3::hash(&key.0)))
    }

    pub(super) fn is_well_formed(&self) -> bool {
        self.author.is_well_formed() && self.guest.as_deref().is_none_or(is_name)
    }
}

impl Ledger {
    /// Returns the invitations that are not revoked, whether or not they have expired.
    pub fn invitations(&self) -> impl Iterator<Item = (KeyId, &IssuedInvitation)> {
        self.invitations.iter().map(|(id, issued)| (*id, issued))
    }

    /// Returns the root key for which `alias` is known to stand.
    pub fn root_alias(&self, alias: KeyId) -> Option<RootAlias> {
        self.root_aliases.get(&alias).copied()
    }

    /// Adds an invitation, unless there are [`MAX_INVITATIONS`] unexpired ones already.
    pub(super) fn invite(
        &mut self,
        id: KeyId,
        invitation: IssuedInvitation,
        now: WallTime,
    ) -> Result<(), LedgerError> {
        let unexpired = self.invitations.values().filter(|known| known.until > now);
        if unexpired.count() >= MAX_INVITATIONS {
            return Err(LedgerError::TooManyInvitations);
        }
        self.invitations.insert(id, invitation);
        Ok(())
    }

    /// Revokes `alias`, and the aliases that other nodes have for the same root key. One of those
    /// nodes may be gone, and would never revoke its own.
    pub(super) fn revoke_root_key(&mut self, alias: KeyId) {
        self.revoked.insert(alias, NEVER);
        let Some(revoked_key) = self.root_aliases.get(&alias) else {
            return;
        };
        for (other, root) in &self.root_aliases {
            if root.fingerprint == revoked_key.fingerprint {
                self.revoked.insert(*other, NEVER);
            }
        }
    }

    /// Revokes the invitations that revoked keys have created. Then removes all revoked invitations
    /// and root aliases, and cuts both lists to their maximum lengths. The invitations that expire
    /// last, and the newest aliases, stay.
    pub(super) fn trim_creators(&mut self) {
        for (id, invitation) in &self.invitations {
            if self.revoked.contains_key(&invitation.creator) {
                self.revoked.entry(*id).or_insert(invitation.until);
            }
        }
        self.invitations
            .retain(|id, _| !self.revoked.contains_key(id));
        self.root_aliases
            .retain(|id, _| !self.revoked.contains_key(id));
        keep_latest(&mut self.invitations, MAX_KEPT_INVITATIONS, |it| it.until);
        keep_latest(&mut self.root_aliases, MAX_ROOT_ALIASES, |it| it.since);
    }
}
