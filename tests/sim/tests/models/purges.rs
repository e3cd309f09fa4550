//! Tests the purges of the HTTP cache.

use gossip_cdn_sim::models::purges::simulate;

#[cfg_attr(feature = "long", test)]
fn no_client_gets_a_purged_response() {
    let responses: u64 = (1..=5000).map(|seed| simulate(seed, None).unwrap()).sum();
    assert!(responses > 5000 * 50, "only {responses} responses");
}
