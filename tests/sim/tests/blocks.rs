//! Tests the rules for files as lists of blocks, in their models for strong and for eventual buckets.

use gossip_cdn_sim::models::{blocks, eventual_blocks};

/// Returns how many versions took over blocks in the model with a log, and how many in that without one.
fn run(seeds: u64) -> Result<(usize, usize), String> {
    let ordered = (1..=seeds).map(|seed| blocks::simulate(seed, None)).sum::<Result<_, _>>()?;
    let eventual = (1..=seeds).map(|seed| eventual_blocks::simulate(seed, None)).sum::<Result<_, _>>()?;
    Ok((ordered, eventual))
}

#[test]
fn some_seeds_lose_no_block_and_leave_none() {
    let (ordered, eventual) = run(20).unwrap();
    assert!(ordered > 100 && eventual > 40, "only {ordered} and {eventual} versions have taken over blocks");
}

#[cfg_attr(feature = "long", test)]
fn ten_thousand_seeds_lose_no_block_and_leave_none() {
    run(10_000).unwrap();
}

#[cfg_attr(feature = "long", test)]
fn each_rule_for_blocks_is_needed() {
    for bug in blocks::BUGS {
        assert!((1..=2000).any(|seed| blocks::simulate(seed, Some(bug)).is_err()), "{bug:?} is not caught");
    }
    for bug in eventual_blocks::BUGS {
        assert!((1..=2000).any(|seed| eventual_blocks::simulate(seed, Some(bug)).is_err()), "{bug:?} is not caught");
    }
}
