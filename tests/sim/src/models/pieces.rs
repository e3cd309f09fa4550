//! Compares the rule that counts the pieces of a block with what they really survive, by trying all
//! losses.
//!
//! Each seed deals out whole copies and the shards of two codes in many ways, most of which a swarm
//! rarely reaches.

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::layout::Offer;
use gossip_cdn_protocol::model::layout::code::{Code, Piece};
use gossip_cdn_protocol::model::layout::holdings::Holdings;
use gossip_cdn_protocol::model::layout::rendezvous::Candidate;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::planted::{self, Bug};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::disk::shards::fatal_losses;

/// The planted bugs that this simulation must notice.
pub const BUGS: [Bug; 3] = [Bug::IndexTwice, Bug::NodeTwice, Bug::CodesMixed];

const DEALS: usize = 50;

/// Runs one seed. Fails with the pieces that the rule has overrated.
pub fn simulate(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    planted::plant(bug);
    let result = (0..DEALS).try_for_each(|_| deal(&mut rng));
    planted::plant(None);
    result
}

fn deal(rng: &mut ChaCha8Rng) -> Result<(), String> {
    let codes = Vec::from_iter(
        [2, 3]
            .into_iter()
            .filter_map(|data| Code::new(data, rng.random_range(1..=2))),
    );
    let offer = Offer {
        space: 1,
        ..Offer::default()
    };
    let candidate = |n| Candidate {
        id: NodeId::from_public_key(&[n; 32]),
        owner: OwnerId::FOUNDER,
        is_live: true,
        offer: offer.clone(),
    };
    let candidates = Vec::from_iter((0..rng.random_range(3..=6)).map(candidate));
    let mut holdings = Holdings::default();
    for candidate in &candidates {
        let pieces = codes
            .iter()
            .flat_map(|code| code.shards().map(Piece::Shard))
            .chain([Piece::Whole]);
        holdings.0.extend(
            pieces
                .filter(|_| rng.random_ratio(1, 4))
                .map(|piece| (candidate.id, piece)),
        );
    }
    let fatal = fatal_losses(
        candidates
            .iter()
            .map(|candidate| holdings.at(candidate.id).collect()),
    );
    if holdings.copies() > fatal
        || codes
            .iter()
            .any(|code| holdings.suffice_for(*code, &candidates) && fatal <= code.parity())
    {
        return Err(format!("{fatal} lost nodes can destroy {holdings:?}"));
    }
    Ok(())
}
