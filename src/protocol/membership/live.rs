//! Random peer sampling: keeps the live members in an array, so that picking k of them takes O(k)
//! time.
//!
//! The list also defines an overlay graph for broadcasts, which is the same on all nodes that know
//! the same members. With `n` nodes sorted by id, the node at position `i` forwards to `d`
//! successors, at positions `d * i`, `d * i + 1`, and so on (modulo `n`). For example, with 100
//! nodes and `d = 4`, node 3 forwards to nodes 12 to 15.
//!
//! A broadcast reaches all nodes in `ceil(log_d(n))` steps, and each node receives `d` copies
//! (Imase, Itoh, "Design to Minimize Diameter on Building-Block Network", 1981). If some nodes are
//! down or have different member lists, most nodes are still reached through another predecessor.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use crate::model::ids::NodeId;

/// A set of ids from which random samples can be drawn.
#[derive(Debug, Default)]
pub(super) struct Live {
    ids: Vec<NodeId>,
    /// The index of each id in `ids`.
    places: BTreeMap<NodeId, usize>,
}

impl Live {
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.places.contains_key(&id)
    }

    pub(super) fn insert(&mut self, id: NodeId) {
        if !self.contains(id) {
            self.places.insert(id, self.ids.len());
            self.ids.push(id);
        }
    }

    /// Removes an id. The last id of the array moves into the gap.
    pub(super) fn remove(&mut self, id: NodeId) {
        let Some(place) = self.places.remove(&id) else {
            return;
        };
        self.ids.swap_remove(place);
        if let Some(moved) = self.ids.get(place) {
            self.places.insert(*moved, place);
        }
    }

    /// Picks up to `count` different ids in random order, none of which is in `except`.
    ///
    /// This is a Fisher-Yates shuffle that stops when it has enough ids. It records its swaps in a
    /// map, so it neither changes nor copies the array.
    pub(super) fn draw(
        &self,
        count: usize,
        except: &[NodeId],
        rng: &mut ChaCha8Rng,
    ) -> Vec<NodeId> {
        // For each position that a swap has changed, the index of the id that is there now.
        let mut swapped: BTreeMap<usize, usize> = BTreeMap::new();
        let mut picked = Vec::with_capacity(count.min(self.ids.len()));
        for position in 0..self.ids.len() {
            if picked.len() >= count {
                break;
            }
            let other = rng.random_range(position..self.ids.len());
            let displaced_index = swapped.get(&position).copied().unwrap_or(position);
            let picked_index = swapped.get(&other).copied().unwrap_or(other);
            swapped.insert(other, displaced_index);

            let id = self.ids[picked_index];
            if !except.contains(&id) {
                picked.push(id);
            }
        }
        picked
    }

    /// Picks a random id, or returns `None` if the set is empty.
    pub(super) fn draw_one(&self, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        self.draw(1, &[], rng).pop()
    }

    /// Returns all ids, in no particular order.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.ids.iter().copied()
    }

    /// Returns the up to `degree` nodes to which `me` forwards a broadcast. With all ids and `me`
    /// sorted, the node at position `i` forwards to those from position `i * degree` on, wrapping
    /// around. `me` must not be in the set.
    pub(super) fn successors(&self, me: NodeId, degree: usize) -> Vec<NodeId> {
        let mut sorted: Vec<NodeId> = self.places.keys().copied().collect();
        let position = sorted.partition_point(|id| *id < me);
        sorted.insert(position, me);

        let successors: BTreeSet<NodeId> = (0..degree)
            .map(|offset| sorted[(position * degree + offset) % sorted.len()])
            .collect();
        successors.into_iter().filter(|id| *id != me).collect()
    }

    pub(super) fn check(&self) {
        assert_eq!(
            self.ids.len(),
            self.places.len(),
            "every live member must have exactly one index entry"
        );
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::model::fixture::node;

    fn live(count: u8) -> Live {
        let mut live = Live::default();
        (0..count).for_each(|n| live.insert(node(n)));
        live
    }

    #[test]
    fn draws_are_different_and_none_of_the_excepted() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let live = live(20);
        let drawn: BTreeSet<NodeId> = live
            .draw(100, &[node(3), node(99)], &mut rng)
            .into_iter()
            .collect();
        assert_eq!(drawn, (0..20).filter(|n| *n != 3).map(node).collect());
        assert_eq!(live.draw(4, &[], &mut rng).len(), 4);
    }

    #[test]
    fn everybody_is_drawn_about_as_often() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut live = live(11);
        live.remove(node(0));
        live.check();
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        (0..10_000)
            .flat_map(|_| live.draw(3, &[], &mut rng))
            .for_each(|id| *counts.entry(id).or_default() += 1);
        assert_eq!(counts.len(), 10);
        assert!(
            counts.values().all(|count| (2700..3300).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn whatever_one_node_knows_all_know_after_a_logarithm_of_steps() {
        for count in [2_u8, 3, 5, 24, 25, 33, 64, 65, 200] {
            let all: Vec<NodeId> = (0..count).map(node).collect();
            let views: BTreeMap<NodeId, Live> = all
                .iter()
                .map(|me| {
                    let mut live = live(count);
                    live.remove(*me);
                    (*me, live)
                })
                .collect();
            let most = (0..)
                .find(|steps| 4_usize.pow(*steps) >= usize::from(count))
                .unwrap();
            for first in &all {
                let mut reached = BTreeSet::from([*first]);
                for _ in 0..most {
                    reached.extend(
                        reached
                            .clone()
                            .iter()
                            .flat_map(|node| views[node].successors(*node, 4)),
                    );
                }
                assert_eq!(reached.len(), all.len(), "among {count} from {first}");
            }
            assert!(all.iter().all(|me| views[me].successors(*me, 4).len() <= 4
                && !views[me].successors(*me, 4).contains(me)));
        }
    }

    #[test]
    fn who_comes_or_goes_changes_the_successors() {
        let mut live = live(3);
        live.remove(node(0));
        let all = |live: &Live| {
            live.successors(node(0), 4)
                .into_iter()
                .collect::<BTreeSet<_>>()
        };
        assert_eq!(all(&live), BTreeSet::from([node(1), node(2)]));
        live.remove(node(1));
        assert_eq!(all(&live), BTreeSet::from([node(2)]));
        live.insert(node(3));
        assert_eq!(all(&live), BTreeSet::from([node(2), node(3)]));
    }
}
