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
    #[error("the code {0} needs copies={copies} or more, so that small files are as safe as large ones", copies = .0.parity() + 1)]
    TooFewCopies(Code),
    /// Only so many nodes take shards.
    #[error("the code {0} needs {width} nodes that are not guests, and would have {1}; add nodes, or set a smaller code", width = .0.width())]
    TooFewNodes(Code, usize),
    /// The zones have room for only so many shards.
    #[error(
        "with at most {most} in each, the zones hold only {1} of the {width} shards of the code {0}; add nodes in other zones, or set a \
         smaller code",
        most = .0.parity(),
        width = .0.width()
    )]
    TooFewZones(Code, usize),
}

/// Checks that a code goes with a number of copies.
pub fn check_copies(code: Code, copies: CopyCount) -> Result<(), Misfit> {
    if copies.number().ok_or(Misfit::AllCopies)? > code.parity() {
        Ok(())
    } else {
        Err(Misfit::TooFewCopies(code))
    }
}

/// Checks that these nodes can hold a code.
pub fn check_nodes(code: Code, candidates: &[Candidate]) -> Result<(), Misfit> {
    let nodes = || {
        candidates
            .iter()
            .filter(|candidate| candidate.takes_shards())
    };
    match (
        nodes().count(),
        within_zones(code, candidates, nodes()).len(),
    ) {
        (nodes, _) if nodes < code.width() => Err(Misfit::TooFewNodes(code, nodes)),
        (_, places) if places < code.width() => Err(Misfit::TooFewZones(code, places)),
        _ => Ok(()),
    }
}

/// The cheapest code that survives as many losses as the copies do, if these nodes can hold one. It
/// has at most eight data shards, because more save little and make every read wait for more nodes.
pub fn cheapest_code(copies: CopyCount, candidates: &[Candidate]) -> Option<Code> {
    let parity = u8::try_from(copies.number()? - 1).ok()?;
    (2..=8)
        .rev()
        .filter_map(|data| Code::new(data, parity))
        .find(|code| check_nodes(*code, candidates).is_ok())
}

/// How many bytes of large blocks these nodes can hold at best; `None` if every node keeps
/// everything.
pub fn usable_space(settings: NetworkSettings, candidates: &[Candidate]) -> Option<u64> {
    let code = settings
        .code
        .filter(|code| check_nodes(*code, candidates).is_ok());
    let nodes = Vec::from_iter(candidates.iter().filter(|node| {
        if code.is_some() {
            node.takes_shards()
        } else {
            node.offer.gives()
        }
    }));
    let pieces = code.map_or(
        settings.copies.number()?.min(nodes.len()).max(1),
        Code::width,
    ) as u128;
    let most_in_a_zone = code.map_or(usize::MAX, |code| most_in_a_zone(code, candidates)) as u128;
    // `share` is the size of one piece of every block. No node can take more than that.
    let fits = |share: u64| {
        let mut zones = BTreeMap::<_, u128>::new();
        for node in &nodes {
            *zones
                .entry(node.offer.zone.as_ref().ok_or(node.id))
                .or_default() += u128::from(node.offer.space.min(share));
        }
        zones
            .into_values()
            .map(|space| space.min(u128::from(share) * most_in_a_zone))
            .sum::<u128>()
            >= u128::from(share) * pieces
    };
    let share = (0..u64::BITS).rev().fold(0, |share, bit| {
        if fits(share | 1 << bit) {
            share | 1 << bit
        } else {
            share
        }
    });
    Some(share.saturating_mul(code.map_or(1, Code::data) as u64))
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
