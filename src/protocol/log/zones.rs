//! Chooses voters so that the loss of one zone (failure domain) leaves a majority.
//!
//! That is the case if no zone has half of the votes, which takes at least three zones. A node
//! without a zone counts as a zone of its own.

use std::collections::BTreeSet;

use crate::log::reconfiguration::MIN_VOTERS;
use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// Returns the largest set of at most `max_voters` of these nodes in which no zone has half of the
/// votes, or `None` if there is no such set. Each node is given with its zone, and earlier nodes
/// are preferred.
pub(super) fn balanced(
    nodes: &[(NodeId, Option<&str>)],
    max_voters: usize,
) -> Option<BTreeSet<NodeId>> {
    let max_size = max_voters.min(nodes.len());
    (MIN_VOTERS..=max_size)
        .rev()
        .find_map(|size| balanced_of_size(nodes, size))
}

/// Picks `size` nodes in the given order, and skips any that would give its zone half of the votes.
/// Returns `None` if too few remain.
fn balanced_of_size(nodes: &[(NodeId, Option<&str>)], size: usize) -> Option<BTreeSet<NodeId>> {
    let max_per_zone = if is_planted(Bug::HalfInOneZone) {
        size / 2
    } else {
        (size - 1) / 2
    };
    let mut chosen: Vec<(NodeId, Option<&str>)> = Vec::new();
    for &(node, zone) in nodes {
        let chosen_in_zone = match zone {
            Some(_) => chosen.iter().filter(|(_, other)| *other == zone).count(),
            // A node without a zone counts as a zone of its own.
            None => 0,
        };
        if chosen_in_zone < max_per_zone {
            chosen.push((node, zone));
        }
        if chosen.len() == size {
            return Some(chosen.into_iter().map(|(node, _)| node).collect());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    /// The zones of the chosen voters. Each letter is a node in that zone, and `-` is a node
    /// without one.
    fn chosen(zones: &str, most: usize) -> Option<String> {
        let zone = |at: usize| zones.get(at..=at).filter(|zone| *zone != "-");
        let nodes =
            Vec::from_iter((0..zones.len()).map(|at| (node(u8::try_from(at).unwrap()), zone(at))));
        let voters = balanced(&nodes, most)?;
        Some(
            nodes
                .iter()
                .filter(|(node, _)| voters.contains(node))
                .map(|(_, zone)| zone.unwrap_or("-"))
                .collect(),
        )
    }

    #[test]
    fn as_many_nodes_vote_as_leave_a_majority_after_the_loss_of_any_zone() {
        for (zones, most, expected) in [
            ("aabc", 7, Some("abc")),
            ("aabbc", 7, Some("aabbc")),
            ("aabbcc", 7, Some("aabbcc")),
            ("aaaabbcc", 7, Some("aaabbcc")),
            ("aabbcc", 3, Some("abc")),
            ("aa--", 7, Some("a--")),
            ("----", 7, Some("----")),
            ("aabb", 7, None),
            ("abc", 2, None),
        ] {
            assert_eq!(chosen(zones, most).as_deref(), expected, "{zones}");
        }
    }
}
