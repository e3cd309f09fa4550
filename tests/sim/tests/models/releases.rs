//! Tests the rule by which publishers delete the old files of a site.

use gossip_cdn_sim::models::releases::{Rule, simulate};

#[cfg_attr(feature = "long", test)]
fn no_needed_file_is_deleted_and_each_rule_is_needed_for_that() {
    let releases: u64 = (1..=5000).map(|seed| simulate(seed, None).unwrap()).sum();
    assert!(releases > 5000 * 10, "only {releases} releases");
    for rule in [Rule::ListBeforeSwap, Rule::CompareAndSwap, Rule::FreshNames] {
        assert!(
            (1..=500).any(|seed| simulate(seed, Some(rule)).is_err()),
            "{rule:?}"
        );
    }
}
