//! What the ledger remembers of earlier secrets, so that access keys and shared links outlast a
//! routine change of the secret (proposal 0023).
//!
//! 1. A *kept generation* is valid for as long as the generation that has succeeded it. So it ends
//!    with the next expulsion, and with the next change of the secret that is not routine.
//! 2. A *kept signer* is a key with which a node could sign links under an earlier secret. It
//!    counts even if that node is gone, and so is never admitted by the new secret.
//! 3. Each node notes both at its own change of the secret, in entries that name the new secret.
//!    Just before, it removes all entries that name it already, so a thief cannot plant one.
//! 4. A node that has missed an expulsion keeps too much. The others revoke what the expulsion has
//!    ended, and a revocation wins.
//!
//! The entries have the form of expired keys without rights. Every release stores those and passes
//! them on, and none accepts or lists them.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::{Ledger, LedgerEntry, MAX_KEPT, Rotation};
use crate::grant::link::LINK_BIT;
use crate::grant::scope::KeyScope;
use crate::grant::stored_link::LinkKey;
use crate::grant::{IssuedKey, KeyGeneration, KeyId, NEVER, Secret};
use crate::ids::{NodeId, PublicKey, first_eight};
use crate::time::WallTime;

/// The name of the entry for a kept generation. Its secret is the [`LinkKey`], or empty.
const GENERATION: &str = "kept generation";
/// The name of the entry for a kept signer. Its issuer is the node, and its secret the public key.
const SIGNER: &str = "kept signer";

/// What a node knows about its owner's secret, at the moment when it gets a new one.
pub struct OutgoingSecret {
    /// The fingerprint of the owner's key.
    pub fingerprint: u32,
    /// The owner's nodes that were expelled under this secret.
    pub expelled: Vec<NodeId>,
    /// The keys with which the owner's other nodes, and this one, may sign links.
    pub signers: BTreeSet<(NodeId, PublicKey)>,
    /// The key of the stored links; `None` at an invited node.
    pub link_key: Option<LinkKey>,
}

impl OutgoingSecret {
    /// Returns the only generation of this secret that has not ended.
    fn generation(&self) -> KeyGeneration {
        (self.fingerprint, self.expelled.len())
    }
}

impl Ledger {
    /// Notes that the secret `outgoing` was replaced after a theft, so that nothing of it is kept.
    pub fn discard_secret(&mut self, outgoing: &OutgoingSecret) {
        self.keys.remove(&generation_id(outgoing.generation()));
        self.keys.retain(|_, entry| !is_kept(entry, SIGNER));
        self.note_expulsions(outgoing.fingerprint, &outgoing.expelled);
    }

    /// Notes that the secret `outgoing` was replaced routinely by the one with the fingerprint
    /// `new`, so that its keys and links stay valid.
    pub fn keep_secret(&mut self, outgoing: &OutgoingSecret, new: u32) {
        let entries = self.entries_to_keep(outgoing, new);
        self.discard_secret(outgoing);
        for entry in entries {
            self.keys.insert(entry.key.id, entry);
        }
        self.trim();
    }

    /// Returns whether [`Self::keep_secret`] would displace no key that is unexpired at `now`.
    pub fn has_room_to_keep(&self, outgoing: &OutgoingSecret, new: u32, now: WallTime) -> bool {
        let staying = self
            .entries()
            .filter(|entry| entry.key.until > now && !is_kept(entry, SIGNER));
        staying.count() + self.entries_to_keep(outgoing, new).len() <= MAX_KEPT
    }

    /// Notes for good what the expulsions of these nodes under the secret with `fingerprint` have
    /// ended. The member list cannot tell later, because it drops the members of an old secret.
    pub fn note_expulsions(&mut self, fingerprint: u32, expelled: &[NodeId]) {
        for (earlier_expulsions, node) in expelled.iter().enumerate() {
            let ended = generation_id((fingerprint, earlier_expulsions));
            self.revoked.insert(ended, NEVER);
            self.revoked.insert(expelled_id(*node), NEVER);
        }
        self.trim();
    }

    /// Returns whether an expulsion is known to have ended this generation of an earlier secret.
    pub fn has_ended(&self, generation: KeyGeneration) -> bool {
        self.revoked.contains_key(&generation_id(generation))
    }

    /// Returns the generation that has succeeded `generation`, if that was kept.
    pub fn generation_after(&self, generation: KeyGeneration) -> Option<KeyGeneration> {
        Some(self.kept_generation(generation)?.generation())
    }

    /// Returns whether `generation` has succeeded one that is kept.
    pub fn has_kept_generation_before(&self, generation: KeyGeneration) -> bool {
        self.entries()
            .any(|entry| is_kept(entry, GENERATION) && entry.key.generation() == generation)
    }

    /// Returns the key of the stored links of a kept generation, if a node has noted it.
    pub fn kept_link_key(&self, generation: KeyGeneration) -> Option<LinkKey> {
        let text = self.kept_generation(generation)?.secret.reveal();
        text.parse().ok().map(LinkKey)
    }

    /// Returns the keys of earlier secrets with which `node` may have signed links that are valid
    /// under the secret with `fingerprint`.
    pub fn kept_keys_of(&self, node: NodeId, fingerprint: u32) -> Vec<PublicKey> {
        let entries = self.entries().filter(|entry| entry.key.issuer == node);
        entries
            .filter_map(|entry| self.kept_signer(entry, fingerprint))
            .map(|(_, key)| key)
            .collect()
    }

    fn kept_generation(&self, generation: KeyGeneration) -> Option<&IssuedKey> {
        let entry = self.keys.get(&generation_id(generation))?;
        is_kept(entry, GENERATION).then_some(&entry.key)
    }

    /// Returns the node and the key in `entry`, if that is a signer which the secret with
    /// `fingerprint` keeps.
    fn kept_signer(&self, entry: &LedgerEntry, fingerprint: u32) -> Option<(NodeId, PublicKey)> {
        let key = &entry.key;
        if !is_kept(entry, SIGNER)
            || key.owner_key != fingerprint
            || self.revoked.contains_key(&expelled_id(key.issuer))
        {
            return None;
        }
        Some((key.issuer, key.secret.reveal().parse().ok()?))
    }

    /// Returns the entries with which the secret `new` keeps the generation and the signers of
    /// `outgoing`, and the signers that `outgoing` has kept.
    fn entries_to_keep(&self, outgoing: &OutgoingSecret, new: u32) -> Vec<LedgerEntry> {
        let link_key = outgoing.link_key.map(|key| key.0.to_string());
        let mut entries = vec![kept_entry(
            generation_id(outgoing.generation()),
            GENERATION,
            NodeId(Uuid::nil()),
            link_key.unwrap_or_default(),
            new,
        )];

        let mut signers = outgoing.signers.clone();
        for entry in self.entries() {
            signers.extend(self.kept_signer(entry, outgoing.fingerprint));
        }
        for (node, key) in signers {
            let id = hashed_id(&format!("signer {new} {node} {key}"));
            entries.push(kept_entry(id, SIGNER, node, key.to_string(), new));
        }
        entries
    }
}

/// Returns whether `entry` is one that [`kept_entry`] has made with this `name`. A client can give
/// its key the same name, but not an empty scope.
fn is_kept(entry: &LedgerEntry, name: &str) -> bool {
    entry.key.is_signer() && entry.key.name == name
}

/// Creates an entry in the first generation of the secret with `fingerprint`.
fn kept_entry(id: KeyId, name: &str, node: NodeId, text: String, fingerprint: u32) -> LedgerEntry {
    let key = IssuedKey {
        id,
        chosen_id: None,
        secret: Secret::new(text),
        name: name.to_owned(),
        scope: KeyScope::default(),
        // A full ledger drops the keys that expire first.
        until: NEVER,
        bytes: None,
        issuer: node,
        expulsions: 0,
        owner_key: fingerprint,
        author: None,
        inherited_name: None,
    };
    LedgerEntry {
        key,
        used: BTreeMap::new(),
        last_used: None,
        // This makes it expired. A valid key without rights would sign temporary keys, and anybody
        // may know the secret of this one.
        rotation: Some(Rotation {
            until: WallTime(0),
            successor: KeyId(0),
        }),
    }
}

/// Returns the id under which a generation is kept, or revoked.
fn generation_id((fingerprint, expulsions): KeyGeneration) -> KeyId {
    hashed_id(&format!("generation {fingerprint} {expulsions}"))
}

/// Returns the id whose revocation says that `node` was expelled.
fn expelled_id(node: NodeId) -> KeyId {
    hashed_id(&format!("expelled {node}"))
}

fn hashed_id(text: &str) -> KeyId {
    let hash = blake3::derive_key("gossip-cdn 2027 id of what is kept", text.as_bytes());
    KeyId(first_eight(&hash.into()) & !LINK_BIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::NetworkSecret;
    use crate::grant::tests::key;
    use crate::ids::ContentHash;

    const OLD: u32 = 1;
    const NEW: u32 = 2;

    fn node(number: u8) -> NodeId {
        NodeId(Uuid::from_u128(number.into()))
    }

    fn outgoing(fingerprint: u32, signers: &[u8], expelled: &[u8]) -> OutgoingSecret {
        let signer = |number: &u8| (node(*number), PublicKey([*number; 32]));
        OutgoingSecret {
            fingerprint,
            expelled: expelled.iter().copied().map(node).collect(),
            signers: signers.iter().map(signer).collect(),
            link_key: None,
        }
    }

    fn keeping(outgoing: &OutgoingSecret) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.keep_secret(outgoing, NEW);
        ledger
    }

    #[test]
    fn a_node_that_has_missed_an_expulsion_revives_nothing() {
        let mut ledger = keeping(&outgoing(OLD, &[1, 2], &[]));
        ledger.merge(keeping(&outgoing(OLD, &[1], &[2])));
        assert!(ledger.has_ended((OLD, 0)));
        assert_eq!(ledger.generation_after((OLD, 0)), None);
        assert_eq!(ledger.generation_after((OLD, 1)), Some((NEW, 0)));
        assert_eq!(ledger.kept_keys_of(node(1), NEW), [PublicKey([1; 32])]);
        assert!(ledger.kept_keys_of(node(2), NEW).is_empty());
    }

    #[test]
    fn a_signer_outlasts_routine_changes_and_no_other() {
        let mut ledger = keeping(&outgoing(OLD, &[1], &[]));
        ledger.keep_secret(&outgoing(NEW, &[2], &[]), 3);
        assert_eq!(ledger.kept_keys_of(node(1), 3), [PublicKey([1; 32])]);
        assert!(ledger.kept_keys_of(node(1), 4).is_empty());
        ledger.discard_secret(&outgoing(3, &[2], &[]));
        assert!(ledger.kept_keys_of(node(1), 3).is_empty());
        assert_eq!(ledger.generation_after((3, 0)), None);
    }

    #[test]
    fn what_is_kept_is_never_a_valid_key() {
        let ledger = keeping(&outgoing(OLD, &[1], &[]));
        assert!(ledger.is_well_formed());
        let ends = Vec::from_iter(ledger.entries().map(LedgerEntry::until));
        assert_eq!(ends, [WallTime(0); 2]);
    }

    #[test]
    fn an_invited_node_does_not_displace_the_key_of_the_links() {
        let link_key = LinkKey::of(&NetworkSecret::new([1; 32]));
        let mut ledger = keeping(&OutgoingSecret {
            link_key: Some(link_key),
            ..outgoing(OLD, &[], &[])
        });
        ledger.merge(keeping(&outgoing(OLD, &[], &[])));
        let seed = ContentHash([2; 32]);
        let token = ledger.kept_link_key((OLD, 0)).unwrap().token_for(seed);
        // Existing links have the first bytes of this hash as their tokens.
        let LinkKey(ContentHash(bytes)) = link_key;
        assert_eq!(
            token.0,
            blake3::keyed_hash(&bytes, &seed.0).as_bytes()[..16]
        );
    }

    #[test]
    fn only_expired_keys_make_room() {
        let mut ledger = Ledger::default();
        for number in 1..=MAX_KEPT as u64 {
            let key = key(number, number);
            ledger.keys.insert(key.id, LedgerEntry::new(key));
        }
        let outgoing = outgoing(OLD, &[1], &[]);
        assert!(!ledger.has_room_to_keep(&outgoing, NEW, WallTime(1)));
        assert!(ledger.has_room_to_keep(&outgoing, NEW, WallTime(2)));
        ledger.keep_secret(&outgoing, NEW);
        assert!(ledger.entry(KeyId(3)).is_ok() && ledger.generation_after((OLD, 0)).is_some());
    }
}
