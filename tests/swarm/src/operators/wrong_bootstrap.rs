//! Runs a second open network, and restarts a node of each with the other's bootstrap node.
//!
//! The second network writes and deletes the same keys in buckets of the same names, and has a
//! model of its own for them. So whatever passes between the two networks is a wrong answer at one.

use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_cluster::peers::free_address;
use gossip_cdn_world::thread::sleep;
use rand::RngExt as _;

use crate::actor::Actor;
use crate::bootstrap::Bootstrap;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::network::Node;
use crate::objects::Object;
use crate::plan::Shape;
use crate::request::Request;

/// How long a node keeps the wrong address if it meets nobody there. A fault may be in its way.
const MEETING: Duration = Duration::from_secs(15);
/// How long it keeps the wrong address afterwards: several rounds of anti-entropy.
const STAY: Duration = Duration::from_secs(5);
/// How many objects the second network changes in each step.
const CHANGES: usize = 6;

/// The second network. No fault hits it.
#[derive(Default)]
pub(crate) struct WrongBootstrap {
    bootstrap: Exclusive<Option<Bootstrap>>,
    nodes: Exclusive<Vec<Arc<Node>>>,
    /// One for each object of the shared buckets, with the same path.
    objects: Exclusive<Vec<Arc<Object>>>,
}

impl Feature for WrongBootstrap {
    fn fits(&self, shape: &Shape) -> bool {
        !shape.is_closed
    }

    fn set_up(&self, actor: &mut Actor) {
        let bootstrap = Bootstrap::start(&actor.swarm, free_address());
        self.bootstrap.set(Some(bootstrap));
        for number in 0..actor.random.random_range(1..=2) {
            let node = actor.new_node(&free_address(), false);
            let found = if number == 0 { "--found" } else { "" };
            let flags = format!("--bootstrap {} {found}", self.bootstrap_url());
            actor.launch(&node, &flags, &[]);
            actor.demand_command(&node, "ready --strong");
            self.nodes.lock().push(node);
        }

        let founder = Arc::clone(&self.nodes.lock()[0]);
        for bucket in actor.buckets(|_| true) {
            let request = Request::put(&format!("/-/buckets/{}", bucket.name));
            actor.insist(bucket.name, |actor| actor.demand_at(&founder, &request));
            for object in &bucket.objects {
                let namesake = Object::new(object.path().to_owned(), true, false);
                self.objects.lock().push(namesake);
            }
        }
    }

    fn step(&self, actor: &mut Actor) {
        for _ in 0..CHANGES {
            self.change_object(actor);
        }

        if actor.chance(50) {
            let node = actor.pick(&self.nodes.get()).unwrap();
            let wrong_url = actor.bootstrap_url();
            self.stray(actor, &node, &wrong_url, &self.bootstrap_url());
        } else {
            let node = actor.node();
            if node.is_reserved.get() {
                return;
            }
            node.is_reserved.set(true);
            let right_url = actor.bootstrap_url();
            self.stray(actor, &node, &self.bootstrap_url(), &right_url);
            node.is_reserved.set(false);
        }
    }

    fn check(&self, actor: &mut Actor) {
        self.check_members(actor);
        for node in self.nodes.get() {
            for object in self.objects.get() {
                actor.insist(object.path(), |actor| read(actor, &node, &object));
            }
        }
    }
}

impl WrongBootstrap {
    fn bootstrap_url(&self) -> String {
        self.bootstrap.lock().as_ref().unwrap().url()
    }

    /// Uploads an object in the second network, and sometimes deletes it again. The clocks of that
    /// network do not follow the calendar, so it would refuse the signatures of S3 requests.
    fn change_object(&self, actor: &mut Actor) {
        let node = actor.pick(&self.nodes.get()).unwrap();
        let object = actor.pick(&self.objects.get()).unwrap();
        let mut body = actor.new_body(false);
        body.size = body.size.min(20_000);
        let request = Request::put(object.path()).body(body.bytes());
        actor.store(&node, &object, body, request);
        if actor.chance(40) {
            actor.write(&node, &object.content, None, Request::delete(object.path()));
        }
    }

    /// Runs a node with the bootstrap node at `wrong_url` for a while, and then with its own again.
    fn stray(&self, actor: &mut Actor, node: &Node, wrong_url: &str, right_url: &str) {
        actor.note(format!("{node} gets the wrong bootstrap node"));
        actor.restart(node, &format!("--bootstrap {wrong_url}"));
        let meeting = actor.retry(MEETING, |actor| {
            let status = actor.inspect(node, "/-/status");
            let has_met = status["history"]["other_networks"][0].is_object();
            has_met.then_some(()).ok_or(format!("{node} meets nobody"))
        });
        match meeting {
            Ok(()) => actor.note(format!("{node} has met the other network")),
            Err(reason) => actor.note(reason),
        }
        sleep(STAY);
        self.check_members(actor);
        actor.restart(node, &format!("--bootstrap {right_url}"));
    }

    /// Fails the run if a node lists a member of the other network.
    fn check_members(&self, actor: &Actor) {
        let first = actor.own_nodes();
        let second = self.nodes.get();
        for (nodes, others) in [(&first, &second), (&second, &first)] {
            for other in others {
                let status = actor.inspect(other, "/-/status");
                for node in nodes {
                    let listed = actor.inspect(node, "/-/members");
                    let mut members = listed["members"].as_array().into_iter().flatten();
                    if members.any(|member| member["id"] == status["id"]) {
                        actor.fail("the networks", format!("{node} has {other} as a member"));
                    }
                }
            }
        }
    }
}

/// Downloads an object of the second network, and judges the answer.
fn read(actor: &Actor, node: &Node, object: &Object) -> Result<(), String> {
    let reply = actor.send(node, &Request::get(object.path()));
    actor.judge_download(object, &reply, object.freshness());
    let is_answered = reply.is_success() || reply.is_not_found();
    is_answered.then_some(()).ok_or(reply.describe())
}
