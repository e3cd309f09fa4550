//! Tests the rules for files as lists of blocks, in their models for strong and for eventual buckets.

use gossip_cdn_sim::models::{blocks, eventual_blocks};

fn run(seeds: u64) {
    let takeovers: u64 = (1..=seeds).map(|seed| blocks::simulate(seed, None).unwrap() as u64).sum();
    assert!(takeovers > 5 * seeds, "only {takeovers} versions have taken over blocks");
    let completions: u64 = (1..=seeds).map(|seed| eventual_blocks::simulate(seed, None).unwrap() as u64).sum();
    assert!(completions > 2 * seeds, "only {completions} uploads were completed without a log");
}

#[test]
fn some_seeds_lose_no_block_and_leave_none() {
    run(20);
}

#[cfg_attr(feature = "long", test)]
fn ten_thousand_seeds_lose_no_block_and_leave_none() {
    run(10_000);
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
