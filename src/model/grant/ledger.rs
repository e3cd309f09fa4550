//! The ledger: the replicated list of one owner's access keys, and of the keys and shared links
//! that were revoked.
//!
//! 1. The ledger is a CRDT, so merges give the same result in any order. A revocation is permanent,
//!    and each node's count of uploaded bytes only grows.
//! 2. Revoking a key deletes it, including its secret. Only its id and expiry time remain.
//! 3. Both lists have a maximum length. When a list is full, the entries that expire first are
//!    dropped. This rule does not use the current time, so a wrong clock loses nothing.
//! 4. Dropping a revocation never makes a key or link valid again. Once the list of revocations is
//!    full, everything that expires before all listed revocations counts as revoked.
//! 5. The [`KeyId`] of a key with a chosen id is a hash of that id, and of how many keys have had
//!    it before. So nodes that issue it at the same time issue one key, and a node that has missed
//!    a revocation does not undo it.
//! 6. A chosen secret that was revoked or replaced may have leaked, so no new key gets it, under
//!    any id. The ledger keeps a hash of it.
//! 7. The ledger also brings the owner's current data key to the nodes that were invited.
//! 8. A rotated key stays in the ledger, and names its successor, which inherits its links.
//! 9. The ledger also says which keys and links have outlasted a change of the secret (`kept`).

mod creators;
mod kept;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::creators::{IssuedInvitation, MAX_INVITATIONS, RootAlias};
use self::creators::{MAX_KEPT_INVITATIONS, MAX_ROOT_ALIASES};
pub use self::kept::OutgoingSecret;
use super::link::{CREATOR_BITS, LINK_BIT};
use super::{Invalid, IssuedKey, KeyId, NEVER, Secret};
use crate::encryption::{DataKey, SignedDataKey};
use crate::error::StoreError;
use crate::ids::{NodeId, PublicKey, first_eight};
use crate::time::WallTime;

/// The maximum number of unexpired keys that a node will issue.
pub const MAX_CURRENT: usize = 1000;
/// The maximum number of keys kept. The margin over [`MAX_CURRENT`] is for keys that nodes issue
/// concurrently.
pub const MAX_KEPT: usize = 1024;
/// The maximum number of revocations kept.
pub const MAX_REVOKED: usize = 4096;
/// With this many unexpired revocations, a node issues no more keys. There is still room to revoke
/// every existing key.
pub const MAX_REVOKED_TO_ISSUE: usize = 3000;
/// With this many unexpired revocations of links, a node revokes no more links. So links cannot
/// fill the list.
pub const MAX_REVOKED_LINKS: usize = 1000;
/// The maximum number of one key's links that can be revoked without the admin right. That right is
/// also required once half of [`MAX_REVOKED_LINKS`] is reached.
pub const MAX_REVOKED_BY_CREATOR: usize = 100;
/// The maximum number of revoked or replaced secrets that the ledger remembers. The largest ledger
/// must fit into one message.
pub const MAX_ENDED_SECRETS: usize = 2048;
/// The maximum number of nodes that count bytes for one key. The largest ledger must fit into one
/// message.
pub const MAX_COUNTING: usize = 44;
/// No well-formed ledger takes more bytes as JSON. It must fit into one call between nodes.
pub const MAX_SIZE: usize = (5 << 20) - 1024;

/// A key, and how much it has uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// The key.
    pub key: IssuedKey,
    /// The bytes that each node has accepted, if the key has an upload limit; at most
    /// [`MAX_COUNTING`] nodes.
    pub used: BTreeMap<NodeId, u64>,
    /// The beginning of the last hour in which a client has used the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used: Option<WallTime>,
    /// Present if the key was rotated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
}

/// The replacement of a key by another with the same rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rotation {
    /// When the old key expires.
    pub until: WallTime,
    /// The new key.
    pub successor: KeyId,
}

/// A change that a client makes to the ledger.
#[derive(Debug, Clone)]
pub enum LedgerChange {
    /// Add a new key. It revokes an earlier one with the same chosen id.
    Issue(Box<IssuedKey>),
    /// Add the successor of a key, and let that key expire at the given time.
    Rotate(KeyId, WallTime, Box<IssuedKey>),
    /// Note that a key was used in the hour that begins at the given time.
    Use(KeyId, WallTime),
    /// Add an invitation.
    Invite(KeyId, Box<IssuedInvitation>),
    /// Note which root key an alias stands for.
    AddRootAlias(KeyId, RootAlias),
    /// Revoke the alias of a replaced root key, and its aliases at all other nodes.
    RevokeRootKey(KeyId),
    /// Revoke a key.
    RevokeKey(KeyId),
    /// Revoke the alias of a replaced admin key or root key, and so all its links. This is never
    /// refused.
    RevokeAlias(KeyId),
    /// Revoke a shared link.
    RevokeLink {
        /// The id of the link.
        id: KeyId,
        /// When the link expires.
        until: WallTime,
        /// Whether the client has the admin right.
        is_admin: bool,
    },
    /// Count bytes that a key has uploaded to this node.
    Charge(KeyId, u64),
}

/// Why the ledger was not changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LedgerError {
    /// [`MAX_CURRENT`] or [`MAX_REVOKED_TO_ISSUE`] is reached.
    TooManyKeys,
    /// [`MAX_REVOKED_LINKS`] or [`MAX_REVOKED_BY_CREATOR`] is reached.
    TooManyLinks,
    /// [`MAX_INVITATIONS`] is reached.
    TooManyInvitations,
    /// The key has a successor already.
    Rotated,
    /// The new key has a secret that was revoked or replaced.
    EndedSecret,
    /// The ledger has no such key.
    Unknown,
    /// The key may upload only this many more bytes.
    Spent(u64),
    /// [`MAX_COUNTING`] other nodes count bytes for the key.
    TooManyNodes,
    /// The disk failed.
    Store(StoreError),
}

/// The keys and revocations of one owner, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// At most [`MAX_KEPT`] keys, none of them revoked.
    keys: BTreeMap<KeyId, LedgerEntry>,
    /// At most [`MAX_REVOKED`] ids of keys and links, each with its expiry time.
    revoked: BTreeMap<KeyId, WallTime>,
    /// The hashes of the last [`MAX_ENDED_SECRETS`] chosen secrets that were revoked or replaced,
    /// each with that time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ended_secrets: BTreeMap<KeyId, WallTime>,
    /// The data key of the secret that has admitted this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_key: Option<Box<SignedDataKey>>,
    /// The invitations that are not revoked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    invitations: BTreeMap<KeyId, IssuedInvitation>,
    /// The aliases of root keys that are not revoked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    root_aliases: BTreeMap<KeyId, RootAlias>,
}

impl LedgerEntry {
    /// Creates the entry of a key that was never used.
    pub fn new(key: IssuedKey) -> Self {
        Self {
            key,
            used: BTreeMap::new(),
            last_used: None,
            rotation: None,
        }
    }

    /// Returns when the key expires, which a rotation may have brought forward.
    pub fn until(&self) -> WallTime {
        let end_of_overlap = self.rotation.map_or(NEVER, |rotation| rotation.until);
        self.key.until.min(end_of_overlap)
    }

    /// Returns the bytes that the key has uploaded to all nodes.
    pub fn used_bytes(&self) -> u64 {
        self.used.values().copied().fold(0, u64::saturating_add)
    }

    /// Returns how many more bytes the key may upload; `None` if it has no limit.
    pub fn bytes_left(&self) -> Option<u64> {
        Some(self.key.bytes?.saturating_sub(self.used_bytes()))
    }

    /// Merges another node's entry for the same key. Each node's count of bytes becomes the greater
    /// of the two.
    fn merge(&mut self, other: Self) {
        // Two keys have the same id only if a node misbehaves. All nodes must still choose the same
        // one.
        if other.key > self.key {
            self.key = other.key;
        }
        self.last_used = self.last_used.max(other.last_used);
        // Of two concurrent rotations, the one with the shorter overlap counts.
        self.rotation = self.rotation.into_iter().chain(other.rotation).min();
        for (node, bytes) in other.used {
            keep_greater(&mut self.used, node, bytes);
        }
        while self.used.len() > MAX_COUNTING {
            self.used.pop_last();
        }
    }
}

impl Ledger {
    /// Returns all keys that are not revoked, in the order of their ids.
    pub fn entries(&self) -> impl Iterator<Item = &LedgerEntry> {
        self.keys.values()
    }

    /// Returns the entry of the key `id`, whether or not the key has expired.
    pub fn entry(&self, id: KeyId) -> Result<&LedgerEntry, Invalid> {
        self.keys.get(&id).ok_or_else(|| self.why_missing(id))
    }

    /// Returns the last successor of the key `id`, which has inherited its links. Returns `id`
    /// itself if that key was never rotated.
    pub fn heir(&self, id: KeyId) -> KeyId {
        self.lineage(id).last().unwrap_or(id)
    }

    /// Returns `id`, followed by the successors of that key in their order.
    pub fn lineage(&self, id: KeyId) -> impl Iterator<Item = KeyId> {
        let successor = |id: &KeyId| Some(self.keys.get(id)?.rotation?.successor);
        // Only a node that misbehaves can make the successors form a circle.
        std::iter::successors(Some(id), successor).take(MAX_KEPT)
    }

    /// Returns why the ledger has no entry for `id`.
    fn why_missing(&self, id: KeyId) -> Invalid {
        if self.revoked.contains_key(&id) {
            Invalid::Revoked
        } else {
            Invalid::Unknown
        }
    }

    /// Returns the entry of the key that clients call `public_id`, whether or not the key has
    /// expired. The id is either a generated [`KeyId`], or one that an operator has chosen.
    pub fn find(&self, public_id: &str) -> Result<&LedgerEntry, Invalid> {
        if let Ok(id) = public_id.parse::<KeyId>() {
            let entry = self.entry(id)?;
            // A key with a chosen id is known to clients only by that id.
            if entry.key.chosen_id.is_some() {
                return Err(Invalid::Unknown);
            }
            return Ok(entry);
        }

        for entry in self.entries() {
            if entry.key.chosen_id.as_deref() == Some(public_id) {
                return Ok(entry);
            }
        }
        // Keys with a chosen id have derived internal ids, of which number 0 is the first. If any
        // key has had this chosen id, that first one is listed as revoked.
        Err(self.why_missing(derived_id(public_id, 0)))
    }

    /// Returns the [`KeyId`] for the next key with `chosen_id`: the first id derived from it that
    /// is neither in use nor revoked.
    pub fn next_id(&self, chosen_id: &str) -> KeyId {
        let mut ids = (0..=u64::MAX).map(|predecessors| derived_id(chosen_id, predecessors));
        ids.find(|id| self.entry(*id) == Err(Invalid::Unknown))
            .expect("a ledger has few ids")
    }

    /// Returns whether the key or link `id`, which expires at `until`, is revoked.
    pub fn is_revoked(&self, id: KeyId, until: WallTime) -> bool {
        if self.revoked.contains_key(&id) {
            return true;
        }
        // A full list drops the revocations that expire first, with ties broken by id. So anything
        // that sorts before all listed revocations may have been dropped, and counts as revoked.
        let is_full = self.revoked.len() == MAX_REVOKED;
        is_full
            && self
                .revoked
                .iter()
                .all(|(listed_id, listed_until)| (until, id) < (*listed_until, *listed_id))
    }

    /// Checks that the next key with `chosen_id` may have `secret`. A secret that was revoked or
    /// replaced is refused, but a key that was not rotated may keep its present secret.
    pub fn check_secret(&self, chosen_id: &str, secret: &Secret) -> Result<(), LedgerError> {
        let is_present_secret = self
            .find(chosen_id)
            .is_ok_and(|entry| entry.key.secret == *secret && entry.rotation.is_none());
        if !is_present_secret && self.ended_secrets.contains_key(&secret_hash(secret)) {
            return Err(LedgerError::EndedSecret);
        }
        Ok(())
    }

    /// Returns whether a ledger from another node is within all limits.
    pub fn is_well_formed(&self) -> bool {
        let are_lists_short_enough = self.keys.len() <= MAX_KEPT
            && self.revoked.len() <= MAX_REVOKED
            && self.ended_secrets.len() <= MAX_ENDED_SECRETS
            && self.invitations.len() <= MAX_KEPT_INVITATIONS
            && self.root_aliases.len() <= MAX_ROOT_ALIASES;
        let mut invitations = self.invitations.values();
        if !are_lists_short_enough || !invitations.all(IssuedInvitation::is_well_formed) {
            return false;
        }
        self.keys.iter().all(|(id, entry)| {
            *id == entry.key.id && entry.key.is_well_formed() && entry.used.len() <= MAX_COUNTING
        })
    }

    /// Returns a hash that is equal for equal ledgers; `None` for an empty ledger.
    pub fn fingerprint(&self) -> Option<u64> {
        if *self == Self::default() {
            return None;
        }
        let json = serde_json::to_vec(self).expect("the keys of both maps serialise as strings");
        Some(first_eight(&blake3::hash(&json)))
    }

    /// Removes the keys for which `keep` returns false, without revoking them.
    pub fn retain(&mut self, keep: impl Fn(&IssuedKey) -> bool) {
        self.keys.retain(|_, entry| keep(&entry.key));
    }

    /// Returns the key with which this node encrypts, unless it has yet to get it.
    pub fn data_key(&self) -> Option<&DataKey> {
        self.data_key.as_ref().map(|signed| &signed.key)
    }

    /// Sets the data key, at a node that has the secret from which it comes.
    pub fn set_data_key(&mut self, key: SignedDataKey) {
        self.data_key = Some(Box::new(key));
    }

    /// Removes the data key unless `owner` has signed it. So the thief of an earlier secret cannot
    /// make a node encrypt with a key of the thief's choice.
    pub fn retain_data_key_of(&mut self, owner: PublicKey) {
        self.data_key = self.data_key.take().filter(|key| key.is_signed_by(owner));
    }

    /// Merges another ledger into this one.
    pub fn merge(&mut self, other: Self) {
        // Any key beats none. Of two different keys, all nodes choose the same one.
        self.data_key = self.data_key.take().max(other.data_key);
        for (id, until) in other.revoked {
            keep_greater(&mut self.revoked, id, until);
        }
        for (hash, ended) in other.ended_secrets {
            keep_greater(&mut self.ended_secrets, hash, ended);
        }
        for (id, invitation) in other.invitations {
            keep_greater(&mut self.invitations, id, invitation);
        }
        for (alias, root) in other.root_aliases {
            keep_greater(&mut self.root_aliases, alias, root);
        }
        for (id, theirs) in other.keys {
            let ours = self.keys.entry(id).or_insert_with(|| theirs.clone());
            ours.merge(theirs);
        }
        self.trim();
    }

    /// Applies a change that a client makes at the node `me`. An error leaves the ledger unchanged.
    pub fn apply(
        &mut self,
        change: LedgerChange,
        me: NodeId,
        now: WallTime,
    ) -> Result<(), LedgerError> {
        match change {
            LedgerChange::Issue(key) => self.issue(*key, now)?,
            LedgerChange::Rotate(id, until, successor) => {
                self.rotate(id, until, *successor, now)?
            }
            LedgerChange::Use(id, hour) => {
                let entry = self.keys.get_mut(&id).ok_or(LedgerError::Unknown)?;
                entry.last_used = entry.last_used.max(Some(hour));
            }
            LedgerChange::Invite(id, invitation) => self.invite(id, *invitation, now)?,
            LedgerChange::AddRootAlias(alias, root) => {
                keep_greater(&mut self.root_aliases, alias, root);
            }
            LedgerChange::RevokeRootKey(alias) => self.revoke_root_key(alias),
            LedgerChange::RevokeKey(id) => self.revoke_key(id, now)?,
            LedgerChange::RevokeLink {
                id,
                until,
                is_admin,
            } => {
                if !self.revoked.contains_key(&id) {
                    self.check_link_limits(id, is_admin, now)?;
                    self.revoked.insert(id, until);
                }
            }
            LedgerChange::RevokeAlias(id) => {
                self.revoked.insert(id, NEVER);
            }
            // A charge makes no list longer, so there is nothing to trim.
            LedgerChange::Charge(id, bytes) => return self.charge(id, me, bytes),
        }
        self.trim();
        Ok(())
    }

    /// Adds a new key, unless there are too many unexpired keys or revocations.
    fn issue(&mut self, key: IssuedKey, now: WallTime) -> Result<(), LedgerError> {
        // A rotated key counts too. Its entry must stay, or a merge could undo the rotation.
        let unexpired_keys = self.entries().filter(|entry| entry.key.until > now).count();
        let revocations = self.unexpired_revocations(now).count();
        if unexpired_keys >= MAX_CURRENT || revocations >= MAX_REVOKED_TO_ISSUE {
            return Err(LedgerError::TooManyKeys);
        }

        self.revoke_predecessor(&key, now)?;
        self.keys.insert(key.id, LedgerEntry::new(key));
        Ok(())
    }

    /// Issues `successor` to replace the key `id`, and makes that old key expire at `until`. A key
    /// can be rotated only once.
    fn rotate(
        &mut self,
        id: KeyId,
        until: WallTime,
        successor: IssuedKey,
        now: WallTime,
    ) -> Result<(), LedgerError> {
        let mut entry = self.keys.get(&id).ok_or(LedgerError::Unknown)?.clone();
        if entry.rotation.is_some() {
            return Err(LedgerError::Rotated);
        }
        entry.rotation = Some(Rotation {
            until,
            successor: successor.id,
        });
        // This can fail, so the old key is changed only afterwards.
        self.issue(successor, now)?;
        // A key with a chosen id also has a secret that a person chose. Remember that secret, so
        // that it cannot be chosen again.
        if entry.key.chosen_id.is_some() {
            self.ended_secrets
                .insert(secret_hash(&entry.key.secret), now);
        }
        self.keys.insert(id, entry);
        Ok(())
    }

    /// Lists the key `id` as revoked, unless it already is. [`Self::trim`] then deletes its entry.
    fn revoke_key(&mut self, id: KeyId, now: WallTime) -> Result<(), LedgerError> {
        if self.revoked.contains_key(&id) {
            return Ok(());
        }
        let key = &self.keys.get(&id).ok_or(LedgerError::Unknown)?.key;
        self.revoked.insert(id, key.until);
        // An operator has chosen this key's secret, and must not choose it again.
        if key.chosen_id.is_some() {
            self.ended_secrets.insert(secret_hash(&key.secret), now);
        }
        Ok(())
    }

    /// Checks that there is room to revoke the link `id`. Clients without the admin right have
    /// lower limits.
    fn check_link_limits(
        &self,
        id: KeyId,
        is_admin: bool,
        now: WallTime,
    ) -> Result<(), LedgerError> {
        let mut all_links = 0;
        let mut links_of_creator = 0;
        for revoked in self.unexpired_revocations(now) {
            // An id has one bit that marks a link, and further bits that stand for its creator.
            let is_link = revoked.0 & LINK_BIT != 0;
            if !is_link {
                continue;
            }
            all_links += 1;
            if revoked.0 & CREATOR_BITS == id.0 & CREATOR_BITS {
                links_of_creator += 1;
            }
        }

        let needs_admin =
            all_links >= MAX_REVOKED_LINKS / 2 || links_of_creator >= MAX_REVOKED_BY_CREATOR;
        if all_links >= MAX_REVOKED_LINKS || (needs_admin && !is_admin) {
            return Err(LedgerError::TooManyLinks);
        }
        Ok(())
    }

    /// Returns the ids of the revoked keys and links that would still be valid at `now`.
    fn unexpired_revocations(&self, now: WallTime) -> impl Iterator<Item = KeyId> {
        self.revoked
            .iter()
            .filter(move |(_, until)| **until > now)
            .map(|(id, _)| *id)
    }

    /// Revokes the access key that the new `key` replaces, if there is one: the key for which an
    /// operator has chosen the same id. Its secret may not be used again, unless `key` keeps it.
    ///
    /// Fails if the secret of `key` was itself revoked or replaced before.
    fn revoke_predecessor(&mut self, key: &IssuedKey, now: WallTime) -> Result<(), LedgerError> {
        let Some(chosen_id) = &key.chosen_id else {
            return Ok(());
        };
        self.check_secret(chosen_id, &key.secret)?;
        if let Ok(replaced) = self.find(chosen_id).map(|entry| entry.key.clone())
            && replaced.id != key.id
        {
            self.revoked.insert(replaced.id, replaced.until);
            if replaced.secret != key.secret {
                self.ended_secrets
                    .insert(secret_hash(&replaced.secret), now);
            }
        }
        Ok(())
    }

    /// Adds `bytes` to what the access key `id` has uploaded to the node `me`. Fails if they exceed
    /// the key's upload limit, or if too many other nodes already have a counter for this key.
    fn charge(&mut self, id: KeyId, me: NodeId, bytes: u64) -> Result<(), LedgerError> {
        // A rotated key shares the quota of its last successor that is still in the ledger.
        let payer = self
            .lineage(id)
            .take_while(|id| self.keys.contains_key(id))
            .last();
        let entry = payer.and_then(|payer| self.keys.get_mut(&payer));
        let entry = entry.ok_or(LedgerError::Unknown)?;
        if let Some(left) = entry.bytes_left()
            && left < bytes
        {
            return Err(LedgerError::Spent(left));
        }
        if entry.used.len() >= MAX_COUNTING && !entry.used.contains_key(&me) {
            return Err(LedgerError::TooManyNodes);
        }
        let used = entry.used.entry(me).or_default();
        *used = used.saturating_add(bytes);
        Ok(())
    }

    /// Deletes revoked keys, and cuts all lists to their maximum lengths.
    fn trim(&mut self) {
        self.trim_creators();
        keep_latest(&mut self.revoked, MAX_REVOKED, |until| *until);
        keep_latest(&mut self.ended_secrets, MAX_ENDED_SECRETS, |ended| *ended);
        let mut keys = std::mem::take(&mut self.keys);
        keys.retain(|id, entry| !self.is_revoked(*id, entry.key.until));
        keep_latest(&mut keys, MAX_KEPT, |entry| entry.key.until);
        self.keys = keys;
    }
}

/// Returns the id of the key with `chosen_id`, after `predecessors` earlier keys have had that
/// chosen id.
fn derived_id(chosen_id: &str, predecessors: u64) -> KeyId {
    let hash = blake3::hash(format!("{predecessors} {chosen_id}").as_bytes());
    KeyId(first_eight(&hash) & !LINK_BIT)
}

/// Returns the hash under which the ledger remembers a revoked or replaced secret.
fn secret_hash(secret: &Secret) -> KeyId {
    let hash = blake3::derive_key("gossip-cdn ended secret 1", secret.reveal().as_bytes());
    KeyId(first_eight(&hash.into()))
}

/// Sets `map[key]` to `value`, unless the map has a greater value there.
fn keep_greater<K: Ord, V: Ord>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    if map.get(&key).is_none_or(|stored| *stored < value) {
        map.insert(key, value);
    }
}

/// Removes all but the `limit` entries that have the latest times. Ids break ties.
fn keep_latest<T>(
    entries: &mut BTreeMap<KeyId, T>,
    limit: usize,
    time_of: impl Fn(&T) -> WallTime,
) {
    let mut by_time: Vec<(WallTime, KeyId)> = entries
        .iter()
        .map(|(id, entry)| (time_of(entry), *id))
        .collect();
    by_time.sort_unstable();
    for (_, id) in by_time.iter().rev().skip(limit) {
        entries.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use crate::grant::author::Author;
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::grant::MAX_NAME;
    use crate::grant::scope::{KeyScope, MAX_PERMISSIONS, MAX_SCOPE};
    use crate::grant::tests::key;

    const NOW: WallTime = WallTime(0);

    fn node(number: usize) -> NodeId {
        NodeId(Uuid::from_u128(number as u128))
    }

    fn of_keys(keys: impl IntoIterator<Item = IssuedKey>) -> Ledger {
        Ledger {
            keys: keys
                .into_iter()
                .map(|key| (key.id, LedgerEntry::new(key)))
                .collect(),
            ..Ledger::default()
        }
    }

    fn of_revocations(ids: std::ops::Range<usize>, until: u64) -> Ledger {
        Ledger {
            revoked: ids.map(|id| (KeyId(id as u64), WallTime(until))).collect(),
            ..Ledger::default()
        }
    }

    fn merged<const N: usize>(ledgers: [&Ledger; N]) -> Ledger {
        let mut sum = Ledger::default();
        ledgers
            .into_iter()
            .for_each(|ledger| sum.merge(ledger.clone()));
        sum
    }

    fn ledger() -> impl Strategy<Value = Ledger> {
        let used = prop::collection::btree_map(
            (0..2 * MAX_COUNTING).prop_map(node),
            0..9_u64,
            0..MAX_COUNTING,
        );
        let entry = (0..4_u64, "a?", used).prop_map(|(id, name, used)| {
            (
                KeyId(id),
                LedgerEntry {
                    used,
                    ..LedgerEntry::new(IssuedKey { name, ..key(id, 9) })
                },
            )
        });
        let revoked = prop::collection::btree_map(
            (0..4_u64).prop_map(KeyId),
            (0..9_u64).prop_map(WallTime),
            0..2,
        );
        (prop::collection::vec(entry, 0..4), revoked.clone(), revoked).prop_map(
            |(keys, revoked, ended_secrets)| Ledger {
                keys: keys.into_iter().collect(),
                revoked,
                ended_secrets,
                ..Ledger::default()
            },
        )
    }

    proptest! {
        #[test]
        fn ledgers_merge_alike_in_any_order_and_any_number_of_times(a in ledger(), b in ledger(), c in ledger()) {
            prop_assert_eq!(merged([&c, &merged([&b, &a]), &b]), merged([&a, &b, &c]));
        }
    }

    #[test]
    fn a_revoked_key_stays_revoked_even_after_its_revocation_is_dropped() {
        let stale = of_keys([key(0, 5)]);
        let mut ledger = stale.clone();
        assert_eq!(
            ledger.apply(LedgerChange::RevokeKey(KeyId(0)), node(0), NOW),
            Ok(())
        );
        assert_eq!(
            merged([&ledger, &stale]).entry(KeyId(0)),
            Err(Invalid::Revoked)
        );
        ledger.merge(of_revocations(1..MAX_REVOKED + 1, 9));
        assert_eq!(
            merged([&ledger, &stale]).entry(KeyId(0)),
            Err(Invalid::Unknown)
        );
        assert!(
            ledger.is_revoked(KeyId(0), WallTime(5)) && !ledger.is_revoked(KeyId(0), WallTime(10))
        );
    }

    #[test]
    fn a_full_ledger_issues_a_key_once_another_has_expired_or_was_revoked() {
        let full = of_keys((0..MAX_CURRENT as u64).map(|id| key(id, 9)));
        let issue = |mut ledger: Ledger, now| {
            ledger.apply(
                LedgerChange::Issue(Box::new(key(5000, 20))),
                node(0),
                WallTime(now),
            )
        };
        assert_eq!(
            (issue(full.clone(), 0), issue(full.clone(), 9)),
            (Err(LedgerError::TooManyKeys), Ok(()))
        );
        assert_eq!(issue(merged([&full, &of_revocations(0..1, 9)]), 0), Ok(()));
        assert_eq!(
            issue(of_revocations(0..MAX_REVOKED_TO_ISSUE, 9), 0),
            Err(LedgerError::TooManyKeys)
        );
    }

    #[test]
    fn revoked_links_leave_room_to_issue_and_revoke_keys() {
        let mut ledger = Ledger::default();
        let mut apply = |change| ledger.apply(change, node(0), NOW);
        let link = |id: usize| LedgerChange::RevokeLink {
            id: KeyId(id as u64 | LINK_BIT),
            until: NEVER,
            is_admin: true,
        };
        assert!((0..MAX_REVOKED_LINKS).all(|id| apply(link(id)).is_ok()));
        assert_eq!(
            apply(link(MAX_REVOKED_LINKS)),
            Err(LedgerError::TooManyLinks)
        );
        assert_eq!(apply(LedgerChange::RevokeAlias(KeyId(u64::MAX))), Ok(()));
        assert_eq!(
            (
                apply(LedgerChange::Issue(Box::new(key(1, 9)))),
                apply(LedgerChange::RevokeKey(KeyId(1)))
            ),
            (Ok(()), Ok(()))
        );
    }

    #[test]
    fn one_key_cannot_use_up_the_revocations_of_other_keys_or_of_an_admin() {
        let mut ledger = Ledger::default();
        let mut revoked = |creator: u64, is_admin| {
            let link = |n| LedgerChange::RevokeLink {
                id: KeyId(LINK_BIT | creator << 47 | n),
                until: NEVER,
                is_admin,
            };
            (0..150)
                .take_while(|n| ledger.apply(link(*n), node(0), NOW).is_ok())
                .count()
        };
        assert_eq!(
            [1, 2, 3, 4, 5, 6].map(|creator| revoked(creator, false)),
            [100, 100, 100, 100, 100, 0]
        );
        assert_eq!(revoked(1, true), 150);
    }

    #[test]
    fn the_bytes_of_all_nodes_add_up_to_the_limit() {
        let mut ledger = of_keys([key(1, 9)]);
        let mut charge =
            |at, bytes| ledger.apply(LedgerChange::Charge(KeyId(1), bytes), node(at), NOW);
        assert!((0..MAX_COUNTING).all(|at| charge(at, 2).is_ok()));
        assert_eq!(charge(MAX_COUNTING, 1), Err(LedgerError::TooManyNodes));
        assert_eq!(
            (charge(0, 13), charge(0, 12)),
            (Err(LedgerError::Spent(12)), Ok(()))
        );
    }

    #[test]
    fn a_node_that_has_missed_the_replacement_of_a_chosen_key_does_not_bring_the_old_one_back() {
        let issue = |ledger: &mut Ledger, secret: &str| {
            let key = IssuedKey {
                id: ledger.next_id("app"),
                chosen_id: Some("app".into()),
                secret: Secret::new(secret),
                ..key(0, u64::MAX)
            };
            ledger
                .apply(LedgerChange::Issue(Box::new(key)), node(0), NOW)
                .unwrap();
        };
        let [mut current, mut behind] = [Ledger::default(), Ledger::default()];
        issue(&mut current, "old");
        issue(&mut current, "new");
        issue(&mut behind, "old");
        behind.merge(current.clone());
        assert_eq!(
            (
                &behind,
                behind.entries().count(),
                behind.find("app").unwrap().key.secret.reveal()
            ),
            (&current, 1, "new")
        );
    }

    #[test]
    fn a_merge_undoes_no_rotation_and_an_invitation_ends_with_its_creator_in_either_order() {
        let base = of_keys([key(1, u64::MAX)]);
        let changed = |changes: Vec<LedgerChange>| {
            let mut ledger = base.clone();
            for change in changes {
                ledger.apply(change, node(0), WallTime(0)).unwrap();
            }
            ledger
        };
        let invitation = IssuedInvitation {
            creator: KeyId(7),
            author: Author::new("admin".to_owned(), WallTime(0), None),
            until: WallTime(9),
            nodes: 1,
            guest: None,
        };
        let one = changed(vec![
            LedgerChange::Rotate(KeyId(1), WallTime(5), Box::new(key(2, u64::MAX))),
            LedgerChange::Invite(KeyId(8), Box::new(invitation)),
        ]);
        let other = changed(vec![
            LedgerChange::Use(KeyId(1), WallTime(3)),
            LedgerChange::RevokeAlias(KeyId(7)),
        ]);

        for (mut merged, second) in [(one.clone(), other.clone()), (other, one)] {
            merged.merge(second);
            let entry = merged.entry(KeyId(1)).unwrap();
            assert_eq!(entry.until(), WallTime(5));
            assert_eq!(entry.last_used, Some(WallTime(3)));
            assert_eq!(merged.heir(KeyId(1)), KeyId(2));
            assert!(merged.is_revoked(KeyId(8), WallTime(9)));
        }
    }

    #[test]
    fn the_largest_ledger_fits_into_one_message() {
        let permission = format!("{:a<1$}/", "read:photos/", MAX_SCOPE / MAX_PERMISSIONS - 1);
        let mut author = Author::new("a".repeat(1000), NEVER, None);
        for _ in 0..100 {
            author = Author::new("a".repeat(1000), NEVER, Some(&author));
        }
        let largest = IssuedKey {
            secret: Secret::new("a".repeat(crate::grant::MAX_SECRET)),
            chosen_id: Some("a".repeat(MAX_NAME)),
            name: "\"".repeat(MAX_NAME),
            scope: KeyScope::parse(vec![permission; MAX_PERMISSIONS]).unwrap(),
            bytes: Some(u64::MAX),
            expulsions: usize::MAX,
            author: Some(author.clone()),
            inherited_name: Some("a".repeat(MAX_NAME)),
            ..key(0, u64::MAX)
        };
        let mut ledger = of_keys((0..MAX_KEPT as u64).map(|id| IssuedKey {
            id: KeyId(id),
            ..largest.clone()
        }));
        ledger.keys.values_mut().for_each(|entry| {
            entry.used = (0..MAX_COUNTING).map(|at| (node(at), u64::MAX)).collect();
            entry.last_used = Some(NEVER);
            entry.rotation = Some(Rotation {
                until: NEVER,
                successor: KeyId(0),
            });
        });
        for id in (0..MAX_KEPT_INVITATIONS as u64).map(KeyId) {
            let invitation = IssuedInvitation {
                creator: id,
                author: author.clone(),
                until: NEVER,
                nodes: u32::MAX,
                guest: Some("a".repeat(crate::owner::MAX_NAME)),
            };
            ledger.invitations.insert(id, invitation);
        }
        for fingerprint in (0..MAX_ROOT_ALIASES as u64).map(KeyId) {
            let since = NEVER;
            let root = RootAlias { fingerprint, since };
            ledger.root_aliases.insert(fingerprint, root);
        }
        ledger.revoked = of_revocations(0..MAX_REVOKED, u64::MAX).revoked;
        ledger.ended_secrets = of_revocations(0..MAX_ENDED_SECRETS, u64::MAX).revoked;
        ledger.set_data_key(SignedDataKey::of_owner(&[1; 32].into()));
        assert!(ledger.is_well_formed());
        assert!(serde_json::to_vec(&ledger).unwrap().len() <= MAX_SIZE);
    }
}
