//! Runs a few seeds of the swarm. The binary runs many more.

use gossip_cdn_swarm::{History, Plan, feature_names, run};

fn run_seed(seed: u64) -> History {
    run_plan(seed, &Plan::draw(seed))
}

fn run_plan(seed: u64, plan: &Plan) -> History {
    let history = run(plan);
    if let Some(failure) = history.failure() {
        panic!("seed {seed} has failed with {plan}\n{failure}");
    }
    assert!(history.coverage.requests() >= 200);
    assert!(history.coverage.success_percent() > 50);
    history
}

#[test]
fn a_network_keeps_its_promises_with_many_features_and_faults() {
    run_seed(1);
}

#[test]
fn a_seed_gives_the_same_requests_statuses_and_times_twice() {
    assert_eq!(run_seed(2).difference(&run_seed(2)), None);
}

/// Runs only the `wanted` features, with the first seed that draws them and a network of `shape`.
/// Returns the history.
fn run_only(shape: &str, wanted: &[&str]) -> String {
    let is_suitable = |seed: &u64| {
        let plan = Plan::draw(*seed).to_string();
        plan.starts_with(shape) && wanted.iter().all(|name| plan.contains(name))
    };
    // The seeds of the other tests have their folders at the same time.
    let seed = (3..1000).find(is_suitable).unwrap();
    let mut plan = Plan::draw(seed);
    for name in feature_names() {
        if !wanted.contains(&name) {
            plan.remove(name);
        }
    }
    run_plan(seed, &plan).to_string()
}

#[test]
fn retiring_most_voters_without_a_pause_leaves_a_majority() {
    let history = run_only("nodes=2", &["strong-buckets", "retirements"]);
    assert_eq!(history.matches("$ member drain -> exit 0").count(), 3);
}

#[test]
fn two_open_networks_that_meet_under_load_stay_apart() {
    let history = run_only("nodes=2", &["strong-buckets", "wrong-bootstrap"]);
    assert!(history.contains("has met the other network"));
}

#[test]
fn keys_temporary_keys_and_links_outlast_routine_changes_of_the_secret() {
    let wanted = [
        "strong-buckets",
        "keys",
        "policies",
        "links",
        "routine-secret",
    ];
    assert!(run_only("nodes=2", &wanted).contains("the secret is replaced"));
}
