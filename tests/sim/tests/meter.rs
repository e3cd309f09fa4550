//! Tests the accuracy of the simulator's histograms and statistics.

use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_sim::Report;
use gossip_cdn_sim::meter::{Samples, Traffic};

fn samples(values: impl IntoIterator<Item = u64>) -> Samples {
    let mut samples = Samples::default();
    values.into_iter().for_each(|value| samples.add(value));
    samples
}

#[test]
fn a_percentile_is_at_most_one_part_in_64_too_great() {
    let samples = samples(1..=100_000);
    for percent in [1, 50, 90, 99] {
        let exact = percent * 1000;
        let found = samples.percentile(percent);
        assert!(
            found >= exact && found <= exact + exact / 64,
            "{percent}: {found}"
        );
    }
    assert_eq!(
        (samples.percentile(100), samples.greatest(), samples.count()),
        (100_000, 100_000, 100_000)
    );
}

#[test]
fn values_of_any_length_are_told_apart_and_in_their_order() {
    let mut values: Vec<u64> = (0..63)
        .flat_map(|bits| [(1 << bits) - 1, 1 << bits, (1 << bits) + (1 << bits) / 3])
        .collect();
    values.sort_unstable();
    // The lesser of two values, because the greatest value is known exactly.
    let found: Vec<u64> = values
        .iter()
        .map(|value| samples([*value, 1 << 63]).percentile(50))
        .collect();
    assert!(found.is_sorted());
    assert!(
        values
            .iter()
            .zip(found)
            .all(|(value, found)| found >= *value && found - value <= value / 64)
    );
}

#[test]
fn reports_add_up_in_any_order() {
    let run = |n: u64| {
        let calls = [(
            Kind::Exchange,
            Traffic {
                calls: n,
                request_bytes: 100 * n,
                ..Traffic::default()
            },
        )]
        .into();
        Report {
            changes: n,
            copies: 3 * n,
            needed: n,
            spread: samples([n * 1000]),
            calls,
            ..Report::default()
        }
    };
    let mut one = run(1);
    let mut other = run(2);
    one.merge(&run(2));
    other.merge(&run(1));
    assert_eq!(one.to_string(), other.to_string());
    assert_eq!(one, other);
}
