//! Runs a few seeds of the swarm. The binary runs many more.

use gossip_cdn_swarm::{History, Plan, run};

fn run_seed(seed: u64) -> History {
    let plan = Plan::draw(seed);
    let history = run(&plan);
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
