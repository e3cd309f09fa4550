//! What the nodes of a network can hold: which erasure codes, and how many bytes.

use std::collections::BTreeMap;

use super::code::Code;
use super::rendezvous::{Candidate, most_in_a_zone, within_zones};
use super::{CopyCount, NetworkSettings};

/// Why a network cannot have a code. The texts are for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    /// Every node keeps everything.
    #[error("a code and copies=all exclude each other; first set a number of copies, or code=off")]
    AllCopies,
    /// Small files would be less safe than large ones.
    #[error(
        "the code {0} needs copies={copies} or more, so that small files are as safe as large \
         ones",
        copies = .0.parity() + 1
    )]
    TooFewCopies(Code),
    /// Only so many nodes take shards.
    #[error(
        "the code {0} needs {width} nodes that are not guests, and would have {1}; add nodes, or \
         set a smaller code",
        width = .0.width()
    )]
    TooFewNodes(Code, usize),
    /// The zones have room for only so many shards.
    #[error(
        "with at most {most} in each, the zones hold only {1} of the {width} shards of the \
         code {0}; add nodes in other zones, or set a smaller code",
        most = .0.parity(),
        width = .0.width()
    )]
    TooFewZones(Code, usize),
}

/// Checks that whole copies survive as many losses as the shards of `code` do.
pub fn check_copies(code: Code, copies: CopyCount) -> Result<(), Misfit> {
    let copies = copies.number().ok_or(Misfit::AllCopies)?;
    if copies <= code.parity() {
        return Err(Misfit::TooFewCopies(code));
    }
    Ok(())
}

/// Checks that `candidates` has enough nodes, in enough zones, for all shards of `code`.
pub fn check_nodes(code: Code, candidates: &[Candidate]) -> Result<(), Misfit> {
    let eligible = candidates.iter().filter(|node| node.takes_shards());
    let node_count = eligible.clone().count();
    if node_count < code.width() {
        return Err(Misfit::TooFewNodes(code, node_count));
    }

    let count_within_zone_limits = within_zones(code, candidates, eligible).len();
    if count_within_zone_limits < code.width() {
        return Err(Misfit::TooFewZones(code, count_within_zone_limits));
    }
    Ok(())
}

/// Returns the code with the least overhead that survives as many losses as `copies` do, if
/// `candidates` can hold such a code. The code has at most eight data shards, because more save
/// little and make every read wait for more nodes.
pub fn cheapest_code(copies: CopyCount, candidates: &[Candidate]) -> Option<Code> {
    let parity = u8::try_from(copies.number()? - 1).ok()?;
    (2..=8)
        .rev()
        .filter_map(|data_shards| Code::new(data_shards, parity))
        .find(|code| check_nodes(*code, candidates).is_ok())
}

/// Returns how many bytes of large blocks `candidates` can hold at best; `None` if every node keeps
/// everything.
///
/// A share is the total size of one piece, a shard or a copy, of every block. With a code, the
/// content is as large as `code.data()` shares. With whole copies, it is one share.
pub fn usable_space(settings: NetworkSettings, candidates: &[Candidate]) -> Option<u64> {
    let copies = settings.copies.number()?;

    if let Some(code) = settings.code
        && check_nodes(code, candidates).is_ok()
    {
        let nodes: Vec<_> = candidates
            .iter()
            .filter(|node| node.takes_shards())
            .collect();
        let zone_limit = most_in_a_zone(code, candidates);
        let share = largest_share(&nodes, code.width(), zone_limit);
        return Some(share.saturating_mul(code.data() as u64));
    }

    let nodes: Vec<_> = candidates
        .iter()
        .filter(|node| node.offer.gives())
        .collect();
    let possible_copies = copies.min(nodes.len()).max(1);
    Some(largest_share(&nodes, possible_copies, usize::MAX))
}

/// Returns the largest share that `nodes` can hold `pieces` times, with at most `zone_limit` pieces
/// of a block in one zone. A share is the total size of one piece of every block.
fn largest_share(nodes: &[&Candidate], pieces: usize, zone_limit: usize) -> u64 {
    // A binary search, which decides the bits of the result from the highest to the lowest.
    let mut share = 0_u64;
    for bit in (0..u64::BITS).rev() {
        let larger = share | (1 << bit);
        let needed = u128::from(larger) * pieces as u128;
        if space_for_share(nodes, larger, zone_limit) >= needed {
            share = larger;
        }
    }
    share
}

/// Returns how many bytes of `nodes` can be used, if one piece of every block takes `share` bytes
/// in total. A node can use at most one share, and a zone at most `zone_limit` shares.
fn space_for_share(nodes: &[&Candidate], share: u64, zone_limit: usize) -> u128 {
    let mut total = 0;
    let mut by_zone: BTreeMap<&str, u128> = BTreeMap::new();
    for node in nodes {
        let space = u128::from(node.offer.space.min(share));
        match &node.offer.zone {
            Some(zone) => *by_zone.entry(zone).or_default() += space,
            None => total += space,
        }
    }

    let max_zone_space = u128::from(share) * zone_limit as u128;
    for space in by_zone.into_values() {
        total += space.min(max_zone_space);
    }
    total
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::ids::NodeId;
    use crate::layout::Offer;
    use crate::owner::OwnerId;

    fn candidates(zones: &str, spaces: &[u64]) -> Vec<Candidate> {
        let candidate = |((zone, space), number): ((char, &u64), u128)| Candidate {
            id: NodeId(Uuid::from_u128(number)),
            owner: OwnerId::FOUNDER,
            is_live: true,
            offer: Offer {
                space: *space,
                zone: Some(zone.into()),
                ..Offer::default()
            },
        };
        zones.chars().zip(spaces).zip(0..).map(candidate).collect()
    }

    #[test]
    fn a_code_needs_its_nodes_in_enough_zones() {
        let code = Code::new(4, 2).unwrap();
        let check = |zones| check_nodes(code, &candidates(zones, &[1; 9]));
        assert_eq!(["aaaaaa", "aabbcc"].map(check), [Ok(()); 2]);
        assert_eq!(
            ["abcde", "aaabbb"].map(check),
            [
                Err(Misfit::TooFewNodes(code, 5)),
                Err(Misfit::TooFewZones(code, 4))
            ]
        );
        let cheapest = |zones| cheapest_code(CopyCount::USUAL, &candidates(zones, &[1; 9]));
        assert_eq!(
            ["abc", "aaabbb", "aaabbbccc"].map(cheapest),
            [None, Code::new(2, 2), Some(code)]
        );
    }

    #[test]
    fn space_that_no_other_node_or_zone_can_match_is_not_usable() {
        let usable = |code, zones, spaces| {
            usable_space(
                NetworkSettings {
                    copies: CopyCount::USUAL,
                    code,
                    ..NetworkSettings::default()
                },
                &candidates(zones, spaces),
            )
        };
        assert_eq!(usable(None, "aaaaaa", &[100; 6]), Some(200));
        assert_eq!(
            usable(Code::new(4, 2), "aaaaaa", &[900, 100, 100, 100, 100, 100]),
            Some(400)
        );
        assert_eq!(usable(Code::new(2, 2), "aaaaaa", &[100; 6]), Some(300));
        assert_eq!(usable(Code::new(2, 2), "aaaabb", &[100; 6]), Some(200));
    }
}
