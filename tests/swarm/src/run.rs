//! The phases of a run: the set-up, the steps, and the final checks.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_world::thread::{self, sleep};
use gossip_cdn_world::{Program, World};

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::{Feature, Role};
use crate::folder::Folder;
use crate::history::{History, Violation};
use crate::maintenance::Clients;
use crate::model::SETTLED;
use crate::objects::Kind;
use crate::plan::Plan;
use crate::swarm::Swarm;

/// How many clients work at the same time.
const CLIENTS: usize = 5;
/// The steps go on for at least this long, and until [`MIN_REQUESTS`] have been made.
const MIN_DURATION: Duration = Duration::from_secs(90);
const MIN_REQUESTS: u64 = 200;
/// A run fails if it has not made enough requests after this time.
const MAX_DURATION: Duration = Duration::from_secs(900);

/// A feature of this run.
#[derive(Clone, Copy)]
struct Chosen<'a> {
    name: &'static str,
    role: Role,
    feature: &'a dyn Feature,
}

/// Runs a plan in a world of its own, and returns what has happened.
pub fn run(plan: &Plan) -> History {
    let history = Arc::new(Exclusive::<History>::default());
    let root = Folder::create(plan.seed);
    let result = catch_unwind(AssertUnwindSafe(|| {
        let program = Program {
            definition: gossip_cdn_program::definition,
            run: gossip_cdn_program::run,
        };
        let _world = World::enter(plan.seed, program);
        let swarm = Swarm::new(plan, root.path().to_owned(), Arc::clone(&history));
        run_phases(plan, &Arc::new(swarm));
    }));

    let mut history = history.get();
    if result.is_err() {
        history.violation.get_or_insert(Violation {
            subject: "the world".to_owned(),
            text: "a node or the test has panicked; see the standard error".to_owned(),
        });
    }
    history
}

fn run_phases(plan: &Plan, swarm: &Arc<Swarm>) {
    let features = Vec::from_iter(plan.rows.iter().map(|row| (row.create)()));
    let mut chosen = Vec::new();
    for (row, feature) in plan.rows.iter().zip(&features) {
        chosen.push(Chosen {
            name: row.name,
            role: row.role,
            feature: &**feature,
        });
    }

    let mut actor = Actor::new(swarm, "set-up");
    actor.start_network();
    set_up(&mut actor, &chosen);
    if !swarm.has_failed() {
        take_all_steps(swarm, &chosen);
    }
    if !swarm.has_failed() {
        check(&mut actor, &chosen);
    }
    for node in swarm.nodes.get() {
        node.kill();
    }
}

fn set_up(actor: &mut Actor, chosen: &[Chosen<'_>]) {
    actor.insist("the network", |actor| actor.assess(Clients::Working));
    if let Some(code) = actor.swarm.shape.code.clone() {
        let node = actor.node();
        actor.demand_command(&node, &format!("data settings code={code}"));
    }
    actor.create_bucket("main", Kind::Strong);
    for Chosen { name, feature, .. } in chosen {
        if !actor.swarm.has_failed() {
            actor.feature = name;
            feature.set_up(actor);
        }
    }

    // The first faults should find something to destroy.
    actor.feature = "set-up";
    for bucket in actor.buckets(|_| true) {
        for object in &bucket.objects {
            let node = actor.node();
            actor.upload(&node, object);
        }
    }
}

/// Runs the threads of the clients, the operator and the faults, until all their steps have ended.
fn take_all_steps(swarm: &Arc<Swarm>, chosen: &[Chosen<'_>]) {
    let with_role = |role| Vec::from_iter(chosen.iter().copied().filter(|one| one.role == role));
    let mut threads = vec![(with_role(Role::Client), 0..=0); CLIENTS];
    threads.push((with_role(Role::Operator), 0..=5));
    let faults = with_role(Role::Fault);
    for fault in &faults {
        // The more faults there are, the rarer each is, so that most requests still succeed.
        threads.push((vec![*fault], 1..=10 * faults.len() as u64));
    }

    thread::scope(|scope| {
        for (features, pauses) in threads {
            let actor = Actor::new(swarm, "");
            scope.spawn(move || take_steps(actor, &features, &pauses));
        }
        let began = swarm.now();
        while !swarm.is_ending() {
            sleep(Duration::from_secs(1));
            let elapsed = swarm.now() - began;
            let requests = swarm.history.lock().coverage.requests();
            swarm.schedule.lock().is_over = elapsed >= MIN_DURATION && requests >= MIN_REQUESTS;
            if elapsed >= MAX_DURATION {
                swarm.fail("the clients", format!("they made only {requests} requests"));
            }
        }
    });
}

/// Takes steps of random `features`, with `pauses` of so many seconds between them.
fn take_steps(mut actor: Actor, features: &[Chosen<'_>], pauses: &RangeInclusive<u64>) {
    let swarm = Arc::clone(&actor.swarm);
    while let Some(chosen) = actor.pick(features) {
        actor.pause(pauses.clone());
        actor.await_beat();
        while !swarm.schedule.lock().allows(chosen.role) {
            actor.await_beat();
        }
        if swarm.is_ending() {
            return;
        }

        actor.feature = chosen.name;
        actor.is_counted = chosen.role != Role::Fault;
        let client_steps = usize::from(chosen.role == Role::Client);
        swarm.schedule.lock().client_steps += client_steps;
        chosen.feature.step(&mut actor);
        swarm.schedule.lock().client_steps -= client_steps;
        if swarm.faults.lock().remove(chosen.name) {
            actor.note("ends");
        }
    }
}

/// Checks that the network recovers by itself, and has lost nothing.
fn check(actor: &mut Actor, chosen: &[Chosen<'_>]) {
    actor.feature = "final-checks";
    actor.note("all faults have ended");
    sleep(SETTLED);
    for node in actor.swarm.nodes.get() {
        if node.has_crashed() {
            actor.fail(&node.to_string(), "it has ended by itself");
        }
    }
    actor.confirm_time();

    for bucket in actor.buckets(|_| true) {
        for object in &bucket.objects {
            actor.check_object(object);
        }
    }
    for Chosen { name, feature, .. } in chosen {
        if !actor.swarm.has_failed() {
            actor.feature = name;
            feature.check(actor);
        }
    }

    actor.feature = "final-checks";
    actor.insist_on_health();
    for node in actor.swarm.nodes.get() {
        actor.demand_command(&node, "doctor");
    }
}
