//! Tests the founding of networks by nodes that have a secret and a list of peers.

use gossip_cdn_sim::models::foundings::simulate;

#[cfg_attr(feature = "long", test)]
fn ten_thousand_seeds_find_no_second_network() {
    let founded = (1..=10_000)
        .filter(|seed| simulate(*seed, None).unwrap())
        .count();
    assert!(
        founded > 5000,
        "only {founded} seeds have founded a network"
    );
}
