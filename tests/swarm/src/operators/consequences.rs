//! Makes random changes of settings, and compares what a stranger, keys, links and a site's
//! visitors get before and after each.
//!
//! 1. Each gain and each loss needs a consequence that says so. A refused change alters nothing.
//! 2. The probes go to the node that makes the change, and that node must have heard of all earlier
//!    ones. So nothing else explains a difference.
//! 3. A change without a definite answer may take effect at any later time. Its bucket and its keys
//!    are then given up, and the next step has new ones.
//! 4. In the end, the audit trail has each acknowledged change whose node still exists.

mod changes;
mod lists;
mod probes;
mod scene;
mod sites;

use std::sync::Arc;

use gossip_cdn_world::thread::sleep;

use self::changes::Change;
use self::lists::{Consequence, Receipt, Trail};
use self::probes::{Answers, Difference};
use self::scene::Scene;
use crate::actor::Actor;
use crate::clients::guards::judge_login;
use crate::clients::web_server::{Response, serve};
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::model::SOON;
use crate::plan::Shape;
use crate::request::{Reply, Request};

/// How many times a step chooses a node.
const ROUNDS: usize = 2;
/// How many changes it makes there.
const CHANGES: usize = 12;

#[derive(Default)]
pub(crate) struct Consequences {
    /// The URL of a web server that answers every request, and checks logins at `/check`.
    origin: Exclusive<String>,
    /// The buckets of all steps.
    buckets: Exclusive<Vec<String>>,
    receipts: Exclusive<Vec<Arc<Receipt>>>,
    /// How many gains a list has explained.
    gains: Exclusive<usize>,
    /// How many losses a list has explained.
    losses: Exclusive<usize>,
}

impl Feature for Consequences {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn set_up(&self, _actor: &mut Actor) {
        self.origin.set(serve(|request| {
            if request.path == "/check" {
                return judge_login(request);
            }
            Response {
                status: 200,
                cache_control: "max-age=60",
                body: "a page".into(),
            }
        }));
    }

    fn step(&self, actor: &mut Actor) {
        let mut scene = Scene::new(actor, self.origin.get());
        self.buckets.lock().push(scene.bucket.clone());
        if self.play(actor, &mut scene).is_none() {
            actor.note(format!("gives up {}", scene.bucket));
        }
    }

    fn check(&self, actor: &mut Actor) {
        // The other operators and the faults may have left this feature nothing to judge.
        actor.insist("the consequences", |actor| {
            if self.gains.get() > 0 && self.losses.get() > 0 {
                return Ok(());
            }
            self.step(actor);
            Err("no change has both given and taken access".to_owned())
        });
        let [gains, losses] = [self.gains.get(), self.losses.get()];
        let receipts = self.receipts.get();
        let changes = receipts.len();
        actor.note(format!(
            "{changes} changes had {gains} gains and {losses} losses"
        ));

        for node in actor.own_nodes() {
            actor.insist("/-/audit", |actor| {
                let trail = Trail::read(actor, &node, "").ok_or("it cannot be read")?;
                trail.check_has_all(actor, &receipts)
            });
        }
        // `doctor` objects to a bucket into which strangers may upload without a quota. The site
        // goes first, because a `Deny` must stay while it keeps a guarded folder private.
        for bucket in self.buckets.get() {
            let site = Request::delete(&format!("/-/sites/{bucket}"));
            let policy = Request::delete(&format!("/{bucket}?policy")).s3();
            for request in [site, policy] {
                actor.insist(&bucket, |actor| {
                    let node = actor.node();
                    let reply = actor.send(&node, &request);
                    let is_gone = reply.is_success() || reply.is_not_found();
                    is_gone.then_some(()).ok_or(reply.describe())
                });
            }
        }
    }
}

/// These methods return `None` if the scene has to be given up.
impl Consequences {
    fn play(&self, actor: &mut Actor, scene: &mut Scene) -> Option<()> {
        scene.build(actor)?;
        for round in 0..ROUNDS {
            if round > 0 {
                sleep(SOON);
                scene.move_on(actor);
            }
            scene.share(actor)?;
            let mut answers = Answers::collect(actor, scene);
            for _ in 0..CHANGES {
                let change = Change::draw(actor, scene);
                answers = self.judge(actor, scene, &change, &answers)?;
            }
            // A file that prunes must list what the other features have, so their clients wait.
            if actor.chance(25)
                && let Some(_window) = actor.open_window(Clients::Paused)
            {
                let change = Change::draw_pruning(actor, scene)?;
                self.judge(actor, scene, &change, &answers)?;
            }
        }
        Some(())
    }

    /// Makes a change, and judges its list. Returns what everybody gets afterwards.
    fn judge(
        &self,
        actor: &mut Actor,
        scene: &mut Scene,
        change: &Change,
        before: &Answers,
    ) -> Option<Answers> {
        change.prepare(actor, scene)?;
        let (reply, confirmed) = send_and_confirm(actor, scene, change)?;
        let mut list = Some(Vec::new());
        if reply.is_success() {
            let receipt = Receipt::new(scene, &change.request, &reply);
            let trail = Trail::read(actor, &scene.node, &receipt.key);
            list = trail.and_then(|trail| trail.list_of(&receipt));
            self.receipts.lock().push(Arc::new(receipt));
        }
        if let (Some(confirmed), Some(list)) = (&confirmed, &list)
            && confirmed != list
        {
            let text = format!("{confirmed:#?} was confirmed, but the change had {list:#?}");
            actor.fail(&scene.subject(), text);
        }

        change.finish(actor, scene, &reply)?;
        let after = Answers::collect(actor, scene);
        if let Some(list) = confirmed.or(list) {
            self.compare(actor, scene, change, &list, after.differences_from(before));
        }
        // A node slows down after many wrong keys, and a wrong clock may revive a rotated one.
        scene
            .keys
            .retain(|key| !after.rejects(key) && !change.rotates(key));
        (!actor.swarm.has_failed()).then_some(after)
    }

    fn compare(
        &self,
        actor: &Actor,
        scene: &Scene,
        change: &Change,
        list: &[Consequence],
        differences: Vec<Difference>,
    ) {
        for difference in differences {
            if list.iter().any(|it| it.explains(&difference)) {
                let count = if difference.is_gain {
                    &self.gains
                } else {
                    &self.losses
                };
                *count.lock() += 1;
            } else if !change.excuses(&difference) {
                let request = change.describe();
                let text = format!("{difference} by {request}, whose list is {list:#?}");
                actor.fail(&scene.subject(), text);
            }
        }
    }
}

/// Sends a change, at times with a request for its list, and mostly confirms a list that comes
/// back. Returns the last reply, and the list if the change was made with its confirmation.
fn send_and_confirm(
    actor: &mut Actor,
    scene: &Scene,
    change: &Change,
) -> Option<(Reply, Option<Vec<Consequence>>)> {
    let mut request = change.request.clone();
    if actor.chance(35) {
        request = request.header("confirm", "ask");
    }
    let reply = scene.send(actor, request)?;
    let problem = reply.json();
    let Some(confirmation) = problem["confirmation"].as_str() else {
        return Some((reply, None));
    };
    if actor.chance(25) {
        return Some((reply, None));
    }
    let reply = scene.send(
        actor,
        change.request.clone().header("confirm", confirmation),
    )?;
    let list = serde_json::from_value(problem["consequences"].clone()).unwrap();
    let confirmed = reply.is_success().then_some(list);
    Some((reply, confirmed))
}
