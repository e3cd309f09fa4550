//! The ledger: a replicated list of the tokens and S3 key pairs that one owner's nodes have issued. Each entry is
//! called a grant. The ledger serves as the revocation list, and counts the bytes uploaded under each grant.
//!
//! 1. The ledger is a CRDT, so merges give the same result in any order: a revocation is permanent, and each node's
//!    byte counter only grows.
//! 2. A ledger keeps at most [`MAX_KEPT`] grants, and drops those with the earliest expiry time first. This rule does
//!    not use the current time, so a wrong clock loses nothing.
//! 3. Dropping a revoked grant must not make its token valid again. So when the ledger is full, a grant that is not
//!    listed counts as revoked if it expires before all listed grants.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Grant, GrantId, Invalid};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::WallTime;

/// A node issues no grant while so many have not reached their end.
pub const MAX_CURRENT: usize = 1000;
/// Most entries. The rest beyond [`MAX_CURRENT`] is room for grants that several nodes issue at the same time.
pub const MAX_KEPT: usize = 1024;
/// Most nodes that count bytes for one grant. With that many, the largest ledger still fits into one message.
pub const MAX_COUNTING: usize = 48;
/// Longest name of a grant, and longest secret, in bytes.
pub const MAX_NAME: usize = 64;

/// A grant, and what became of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// The grant.
    pub grant: Grant,
    /// What it is for, in the words of a person; at most [`MAX_NAME`] bytes.
    pub name: String,
    /// The secret, if the client shows a key pair instead of a token.
    pub pair: Option<PairSecret>,
    /// Whether an administrator revoked it.
    pub revoked: bool,
    /// The bytes that each node has taken, if the grant limits them; at most [`MAX_COUNTING`] nodes.
    pub used: BTreeMap<NodeId, u64>,
}

/// The secret of a key pair. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PairSecret {
    /// The text that the client has; at most [`MAX_NAME`] bytes.
    pub secret: String,
    /// How many nodes of the owner had been expelled when it was made. The next expulsion ends it.
    pub expulsions: usize,
}

/// A client's change of the ledger.
#[derive(Debug, Clone)]
pub enum LedgerChange {
    /// Enter a new grant.
    Issue(Box<LedgerEntry>),
    /// Revoke a grant.
    Revoke(GrantId),
    /// Count bytes that a client has uploaded to this node.
    Charge(Grant, u64),
}

/// Why the ledger was not changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LedgerError {
    /// [`MAX_CURRENT`] grants have not reached their end.
    Full,
    /// The ledger has no such grant.
    Unknown,
    /// The grant has only so many bytes left.
    Spent(u64),
    /// [`MAX_COUNTING`] other nodes count bytes for the grant.
    TooManyNodes,
    /// The disk failed.
    Store(StoreError),
}

/// The grants of one owner, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger(BTreeMap<GrantId, LedgerEntry>);

impl LedgerEntry {
    /// The entry of a token without a name that was never used.
    pub fn new(grant: Grant) -> Self {
        Self { grant, name: String::new(), pair: None, revoked: false, used: BTreeMap::new() }
    }

    /// The bytes that all nodes have taken.
    pub fn used_bytes(&self) -> u64 {
        self.used.values().copied().fold(0, u64::saturating_add)
    }

    fn merge(&mut self, other: Self) {
        // These differ if a node met the token before its entry, and so does not know the name.
        if (&other.grant, &other.name, &other.pair) > (&self.grant, &self.name, &self.pair) {
            (self.grant, self.name, self.pair) = (other.grant, other.name, other.pair);
        }
        self.revoked |= other.revoked;
        for (node, bytes) in other.used {
            let held = self.used.entry(node).or_default();
            *held = bytes.max(*held);
        }
        while self.used.len() > MAX_COUNTING {
            self.used.pop_last();
        }
    }
}

impl Ledger {
    /// A ledger of these entries.
    pub fn new(entries: Vec<LedgerEntry>) -> Self {
        let mut ledger = Self::default();
        ledger.merge(entries);
        ledger
    }

    /// All entries, in the order of their ids.
    pub fn entries(&self) -> Vec<LedgerEntry> {
        self.0.values().cloned().collect()
    }

    /// The entry of a grant.
    pub fn entry(&self, id: GrantId) -> Option<&LedgerEntry> {
        self.0.get(&id)
    }

    /// A number that is equal for equal ledgers; `None` for an empty one.
    pub fn fingerprint(&self) -> Option<u64> {
        self.0.first_key_value()?;
        let hash = blake3::hash(&serde_json::to_vec(&self.0).expect("the ledger serializes to JSON because all map keys are strings"));
        hash.as_bytes().first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Takes in the entries of another ledger.
    pub fn merge(&mut self, entries: Vec<LedgerEntry>) {
        for entry in entries {
            self.0.entry(entry.grant.id).or_insert_with(|| LedgerEntry::new(entry.grant)).merge(entry);
        }
        let mut ranks: Vec<_> = self.0.values().map(|entry| rank(&entry.grant)).collect();
        ranks.sort_unstable();
        for (_, id) in ranks.iter().rev().skip(MAX_KEPT) {
            self.0.remove(id);
        }
    }

    /// Checks that a grant has neither expired nor been revoked.
    pub fn check(&self, grant: &Grant, now: WallTime) -> Result<(), Invalid> {
        if now >= grant.until {
            return Err(Invalid::Expired(grant.until));
        }
        let is_dropped = || self.0.len() == MAX_KEPT && self.0.values().all(|entry| rank(&entry.grant) > rank(grant));
        if self.entry(grant.id).map_or_else(is_dropped, |entry| entry.revoked) { Err(Invalid::Revoked) } else { Ok(()) }
    }

    /// The bytes that a grant has left; `None` if it has no limit.
    pub fn bytes_left(&self, grant: &Grant) -> Option<u64> {
        Some(grant.bytes?.saturating_sub(self.entry(grant.id).map_or(0, LedgerEntry::used_bytes)))
    }

    /// Makes a change at the node `me`. A fault leaves the ledger as it was.
    pub fn apply(&mut self, change: LedgerChange, me: NodeId, now: WallTime) -> Result<(), LedgerError> {
        match change {
            LedgerChange::Issue(entry) => {
                if self.0.values().filter(|entry| entry.grant.until > now).count() >= MAX_CURRENT {
                    return Err(LedgerError::Full);
                }
                self.merge(vec![*entry]);
            }
            LedgerChange::Revoke(id) => self.0.get_mut(&id).ok_or(LedgerError::Unknown)?.revoked = true,
            LedgerChange::Charge(grant, bytes) => {
                if let Some(left) = self.bytes_left(&grant).filter(|left| *left < bytes) {
                    return Err(LedgerError::Spent(left));
                }
                let mut entry = self.entry(grant.id).cloned().unwrap_or_else(|| LedgerEntry::new(grant));
                let used = entry.used.entry(me).or_default();
                *used = used.saturating_add(bytes);
                if entry.used.len() > MAX_COUNTING {
                    return Err(LedgerError::TooManyNodes);
                }
                self.merge(vec![entry]);
            }
        }
        Ok(())
    }
}

/// A full ledger drops the grant of the lowest rank.
fn rank(grant: &Grant) -> (WallTime, GrantId) {
    (grant.until, grant.id)
}

impl fmt::Debug for PairSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PairSecret(..)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::model::grant::tests::grant;

    const NOW: WallTime = WallTime(0);

    fn node(number: usize) -> NodeId {
        NodeId(Uuid::from_u128(number as u128))
    }

    fn entry() -> impl Strategy<Value = LedgerEntry> {
        let used = prop::collection::btree_map((0..2 * MAX_COUNTING).prop_map(node), 0..9_u64, 0..MAX_COUNTING);
        (0..3_u64, "a?", any::<bool>(), used).prop_map(|(id, name, revoked, used)| LedgerEntry {
            grant: grant(id, 9),
            name,
            pair: None,
            revoked,
            used,
        })
    }

    proptest! {
        #[test]
        fn ledgers_merge_alike_in_any_order_and_any_number_of_times(a in prop::collection::vec(entry(), 0..6), b in prop::collection::vec(entry(), 0..6)) {
            let mut merged = Ledger::new(b.clone());
            merged.merge(Ledger::new(a.clone()).entries());
            merged.merge(b.clone());
            prop_assert_eq!(merged, Ledger::new([a, b].concat()));
        }
    }

    #[test]
    fn a_full_ledger_issues_nothing_and_revives_nothing() {
        let mut ledger = Ledger::new(vec![LedgerEntry { revoked: true, ..LedgerEntry::new(grant(0, 5)) }]);
        ledger.merge((1..=MAX_KEPT as u64).map(|id| LedgerEntry::new(grant(id, 9))).collect());
        assert_eq!((ledger.entry(GrantId(0)), ledger.check(&grant(0, 5), NOW)), (None, Err(Invalid::Revoked)));
        let issue = LedgerChange::Issue(Box::new(LedgerEntry::new(grant(5000, 20))));
        assert_eq!(ledger.apply(issue.clone(), node(0), NOW), Err(LedgerError::Full));
        assert_eq!(ledger.apply(issue, node(0), WallTime(9)), Ok(()));
        assert_eq!((ledger.entries().len(), ledger.check(&grant(5000, 20), WallTime(9))), (MAX_KEPT, Ok(())));
    }

    #[test]
    fn the_bytes_of_all_nodes_add_up_to_the_limit() {
        let mut ledger = Ledger::default();
        let mut charge = |at, bytes| ledger.apply(LedgerChange::Charge(grant(1, 9), bytes), node(at), NOW);
        assert!((0..MAX_COUNTING).all(|at| charge(at, 2).is_ok()));
        assert_eq!(charge(MAX_COUNTING, 1), Err(LedgerError::TooManyNodes));
        assert_eq!((charge(0, 5), charge(0, 4)), (Err(LedgerError::Spent(4)), Ok(())));
    }

    #[test]
    fn the_largest_ledger_fits_into_one_message() {
        let name = "\0".repeat(MAX_NAME);
        let pair = Some(PairSecret { secret: name.clone(), expulsions: usize::MAX });
        let used = (0..MAX_COUNTING).map(|at| (node(at), u64::MAX)).collect();
        let entry = LedgerEntry { grant: Grant { bytes: Some(u64::MAX), ..grant(1, u64::MAX) }, name, pair, revoked: false, used };
        assert!((serde_json::to_vec(&entry).unwrap().len() + 32) * MAX_KEPT < crate::wire::MAX_BODY);
    }
}
