//! Anti-entropy for the member list: two nodes compare the fingerprints of their lists, and
//! exchange claims if those differ.
//!
//! 1. Normally they exchange only the claims that changed within [`RECENT`].
//! 2. A node exchanges full lists until it has once received one, or has met a node with the same
//!    list.
//! 3. It also does so if exchanges of recent changes have repeatedly left the lists different.

use std::time::Duration;

use super::Membership;
use crate::model::admission::{Expulsion, Scope};
use crate::model::ids::NodeId;
use crate::model::item::ItemHasher;
use crate::model::member::Member;
use crate::model::time::Instant;

/// When fingerprints differ, nodes exchange the claims that changed within this time.
pub const RECENT: Duration = Duration::from_secs(60);
/// Full lists are exchanged if the lists still differ after this many exchanges of recent changes
/// in a row, with any peers.
const MAX_MISMATCHES: u8 = 3;
/// Full lists are exchanged at most this often, so that two nodes that can never agree do not do it
/// all the time.
const FULL_EXCHANGE_INTERVAL: Duration = RECENT;

/// The state from which a node decides when to exchange full lists.
#[derive(Debug)]
pub(super) struct Comparison {
    /// Whether this node has merged another node's full list in this run, or met a node with the
    /// same list.
    has_full_list: bool,
    /// How many exchanges of recent changes in a row have left the lists different.
    mismatches: u8,
    /// Full lists are not exchanged again before this time.
    next_full_exchange: Instant,
}

impl Comparison {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            has_full_list: false,
            mismatches: 0,
            next_full_exchange: now,
        }
    }
}

impl Membership {
    /// Returns the fingerprint of the list. It is the sum of the claims' hashes, so their order
    /// does not matter.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Records that a peer has the same fingerprint, and therefore the same list.
    pub fn on_agreed(&mut self) {
        self.comparison.has_full_list = true;
        self.comparison.mismatches = 0;
    }

    /// Records that a peer has a different fingerprint. Returns `true` if the two nodes should
    /// exchange their full lists, and `false` if recent changes are enough.
    pub fn on_differed(&mut self, now: Instant) -> bool {
        let comparison = &mut self.comparison;
        if !comparison.has_full_list {
            return true;
        }
        if comparison.mismatches < MAX_MISMATCHES || now < comparison.next_full_exchange {
            return false;
        }
        comparison.mismatches = 0;
        comparison.next_full_exchange = now + FULL_EXCHANGE_INTERVAL;
        true
    }

    /// Records the fingerprint that a peer has after an exchange of recent changes.
    ///
    /// Fingerprints differ for a while after every change, so a difference counts as a mismatch
    /// only here, where the two lists should have become equal.
    pub fn on_changes_exchanged(&mut self, fingerprint: u64) {
        if fingerprint == self.fingerprint {
            self.on_agreed();
        } else {
            self.comparison.mismatches = self.comparison.mismatches.saturating_add(1);
        }
    }

    /// Records that another node's full list has been merged.
    pub fn on_complete(&mut self) {
        self.comparison.has_full_list = true;
    }

    /// Returns this node's own claim, and the claims that changed within [`RECENT`].
    pub fn recent_changes(&mut self, now: Instant) -> Vec<Member> {
        self.expire_changes(now);
        let changed = self
            .recent
            .keys()
            .filter_map(|id| self.peers.get(&id).map(|peer| &peer.member));
        std::iter::once(&self.me).chain(changed).cloned().collect()
    }

    /// Adds a member to the recent changes.
    pub(super) fn record_change(&mut self, id: NodeId, now: Instant) {
        self.recent.set(id, now);
        self.expire_changes(now);
    }

    fn expire_changes(&mut self, now: Instant) {
        while self.recent.first().is_some_and(|at| now.since(at) > RECENT) {
            self.recent.pop_due(now);
        }
    }
}

/// Returns the hash that a claim contributes to the fingerprint. Alive and suspect members have the
/// same hash.
pub(super) fn hash_of(hasher: &ItemHasher, member: &Member) -> u64 {
    let is_owner_expelled = matches!(
        member.expulsion(),
        Some(Expulsion {
            scope: Scope::Owner,
            ..
        })
    );
    let state = if is_owner_expelled {
        "expelled with its owner"
    } else if member.state.is_live() {
        "live"
    } else {
        member.shown_state()
    };
    let text = format!(
        "{} {} {} {state}",
        member.id, member.address, member.incarnation
    );
    hasher.fingerprint(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::{SECOND, alone, knowing, member};
    use crate::model::member::MemberState;

    #[test]
    fn what_changed_in_the_last_minute_is_told_and_everything_where_that_does_not_do() {
        let other = member(2, 1, MemberState::Alive);
        let mut list = knowing(vec![other.clone()]);
        let notified = |list: &mut Membership, second: u64| {
            list.recent_changes(Instant(second * SECOND)).len()
        };
        assert_eq!(
            notified(&mut list, 0),
            1,
            "itself; what is known from earlier is no news"
        );
        list.merge(vec![member(3, 1, MemberState::Alive)], Instant(10 * SECOND));
        assert_eq!((notified(&mut list, 70), notified(&mut list, 71)), (2, 1));
        let now = Instant(80 * SECOND);
        let own = list.fingerprint();
        assert!(list.on_differed(now), "it has had nobody's whole list yet");
        list.on_complete();
        let apart = |list: &mut Membership, at: Instant| {
            list.on_changes_exchanged(!own);
            list.on_differed(at)
        };
        let later = now + FULL_EXCHANGE_INTERVAL;
        assert_eq!(
            [0; 4].map(|_| apart(&mut list, now)),
            [false, false, true, false]
        );
        assert_eq!(
            [0; 4].map(|_| apart(&mut list, now)),
            [false; 4],
            "not again within a minute"
        );
        assert!(apart(&mut list, later));
        assert_eq!(
            [0; 2].map(|_| apart(&mut list, later + FULL_EXCHANGE_INTERVAL)),
            [false; 2]
        );
        list.on_changes_exchanged(own);
        assert_eq!(
            [0; 3].map(|_| apart(&mut list, later + FULL_EXCHANGE_INTERVAL)),
            [false, false, true],
            "in a row"
        );
    }

    #[test]
    fn who_meets_the_very_list_it_has_needs_nobodys() {
        let mut list = knowing(vec![member(2, 1, MemberState::Alive)]);
        list.on_agreed();
        assert!(!list.on_differed(Instant(0)));
    }

    #[test]
    fn that_lists_differ_is_no_reason_to_exchange_them_whole() {
        let mut list = knowing(vec![member(2, 1, MemberState::Alive)]);
        list.on_complete();
        assert!((0..100).all(|second| !list.on_differed(Instant(second * SECOND))));
    }

    #[test]
    fn fingerprints_agree_whatever_the_order_and_ignore_suspicion() {
        let others = [
            member(2, 1, MemberState::Alive),
            member(3, 4, MemberState::Left),
        ];
        let mut a = alone();
        let mut b = alone();
        a.merge(others.to_vec(), Instant(0));
        b.merge(others.iter().rev().cloned().collect(), Instant(0));
        assert_eq!(a.fingerprint(), b.fingerprint());
        a.suspect(others[0].id, Instant(0));
        assert_eq!(a.fingerprint(), b.fingerprint());
        a.on_deadline(Instant(100 * SECOND));
        assert_ne!(a.fingerprint(), b.fingerprint());
    }
}
