//! Tests that selected simulator measurements meet their goals, and that a missed goal is detected.

use gossip_cdn_sim::figures::{Figure, Table};

fn held(figure: Figure) -> String {
    let (printed, missed) = figure.measure();
    assert_eq!(missed, 0, "{printed}");
    printed
}

#[cfg_attr(feature = "long", test)]
fn months_apart_and_years_away_lose_nothing_and_bring_nothing_back() {
    let printed = held(Figure::Apart);
    assert!(
        printed.lines().count() == 4
            && printed
                .lines()
                .skip(1)
                .all(|line| line.contains("nothing lost")),
        "{printed}"
    );
}

#[cfg_attr(feature = "long", test)]
fn far_apart_messages_are_few_and_deliveries_quick() {
    let printed = held(Figure::Batches);
    assert_eq!(printed.matches(": met").count(), 5, "{printed}");
}

#[test]
fn a_goal_is_met_or_missed() {
    let mut table = Table::new("both");
    table.time("fast", 500_000, 500);
    table.bytes("large", 513, 512);
    assert_eq!(
        table.finish(),
        (
            "both\n  fast: 0.50 s, goal 0.50 s: met\n  large: 513 B, goal 512 B: MISSED\n"
                .to_owned(),
            1
        )
    );
}
