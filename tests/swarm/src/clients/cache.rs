//! Visits a site that is a cache in front of an origin, changes its pages, and purges them.
//!
//! At times the origin is slow. A visitor may then get a stale page, but never a purged one, not
//! even from a fetch that began before the purge. A purge comes from the API or as a `PURGE`, which
//! a stranger tries too. In half of the runs, the origin has a tight `max_requests`.

use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_world::thread::sleep;
use rand::RngExt as _;

use super::web_server::{Response, serve};
use crate::actor::Actor;
use crate::body::{Body, PRIVATE_MARKER};
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{Freshness, Outcome, Register};
use crate::network::Node;
use crate::request::{Reply, Request, Sender};

/// The name of the site, and so of its empty bucket.
pub(crate) const SITE: &str = "shop";
const HOST: &str = "shop.example.org";
/// The `Cache-Control` of each page.
const LIFETIMES: [&str; 3] = [
    "max-age=3600",
    "max-age=3600",
    "max-age=1, stale-if-error=3600",
];
const PAGES: usize = LIFETIMES.len();
/// How long a slow origin takes for a page. A node sends a stale one after half of that.
const SLOW: Duration = Duration::from_secs(6);

pub(crate) struct Cache {
    /// What the origin has now.
    at_origin: Arc<Exclusive<Vec<Body>>>,
    is_origin_slow: Arc<Exclusive<bool>>,
    has_origin_seen_purge: Arc<Exclusive<bool>>,
    /// What visitors get. A change at the origin begins a write, and its purge ends it.
    pages: [Register<Option<Body>>; PAGES],
    exists: Register<bool>,
}

impl Default for Cache {
    fn default() -> Self {
        Self {
            at_origin: Arc::default(),
            is_origin_slow: Arc::default(),
            has_origin_seen_purge: Arc::default(),
            pages: [(); PAGES].map(|()| Register::ordered(HOST, None)),
            exists: Register::ordered(HOST, false),
        }
    }
}

impl Feature for Cache {
    fn set_up(&self, actor: &mut Actor) {
        let node = actor.node();
        for page in &self.pages {
            let body = actor.new_body(false);
            self.at_origin.lock().push(body);
            let number = actor.begin_write(&node, page, Some(body));
            actor.end_write(page, number, Outcome::Done, false);
        }

        let at_origin = Arc::clone(&self.at_origin);
        let is_slow = Arc::clone(&self.is_origin_slow);
        let has_seen_purge = Arc::clone(&self.has_origin_seen_purge);
        let origin = serve(move |request| {
            if request.method == "PURGE" {
                has_seen_purge.set(true);
            }
            let index = request.path.strip_prefix("/page/");
            let index = index.and_then(|index| index.parse::<usize>().ok());
            let body = match index {
                Some(index) => at_origin.lock()[index].bytes(),
                // Like many applications, it forgets to say that this page is private.
                None if request.headers.contains("cookie: ") => PRIVATE_MARKER.into(),
                None => "please sign in".into(),
            };
            // It still answers the probes of its health at once.
            if index.is_some() && is_slow.get() {
                sleep(SLOW);
            }
            Response {
                status: 200,
                cache_control: LIFETIMES[index.unwrap_or(0)],
                body,
            }
        });
        let mut file = "purge_from = ['127.0.0.1']\n".to_owned();
        if actor.chance(50) {
            file.push_str("origins.app.max_requests = 1\n");
        }
        file.push_str(&gossip_cdn_cluster::site_in_front_of(HOST, &origin));
        let request = Request::put(&format!("/-/sites/{SITE}")).body(file);
        actor.insist(HOST, |actor| {
            let reply = actor.write(&node, &self.exists, true, request.clone());
            reply.is_success().then_some(()).ok_or(reply.text())
        });
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let index = actor.random.random_range(0..PAGES);
        let account = Request::visit(HOST, "/account");
        match actor.random.random_range(0..100) {
            0..15 => self.change(actor, &node, index),
            15..30 => {
                let request = account.header("cookie", "session=ada");
                actor.send(&node, &request.by(Sender::Invited));
                actor.send(&node, &Request::visit(HOST, "/account"));
            }
            30..40 => self.is_origin_slow.set(actor.chance(40)),
            40..45 => {
                let request = Request::purge(HOST, "/.*").header("x-forwarded-for", "203.0.113.9");
                if actor.send(&node, &request).is_success() {
                    actor.fail(HOST, "a stranger's PURGE has succeeded");
                }
            }
            _ => drop(self.visit(actor, &node, index)),
        }
    }

    fn check(&self, actor: &mut Actor) {
        if self.has_origin_seen_purge.get() {
            actor.fail(HOST, "a PURGE has reached the origin");
        }
        for node in actor.own_nodes() {
            for index in 0..PAGES {
                actor.insist(HOST, |actor| {
                    let reply = self.visit(actor, &node, index);
                    reply.is_success().then_some(()).ok_or(reply.describe())
                });
            }
        }
    }
}

impl Cache {
    fn change(&self, actor: &mut Actor, node: &Node, index: usize) {
        let body = actor.new_body(false);
        let page = &self.pages[index];
        let number = actor.begin_write(node, page, Some(body));
        self.at_origin.lock()[index] = body;
        let request = match actor.random.random_range(0..4) {
            0 => Request::purge(HOST, &format!("/page/{index}")),
            1 => Request::purge(HOST, "/page/.*").header("x-purge-method", "regex"),
            _ => Request::post(&format!("/-/purges?url=http://{HOST}/page/{index}")),
        };
        // Even if the purge is refused, visitors may get the new page.
        if actor.send(node, &request.about(HOST)).is_success() {
            actor.end_write(page, number, Outcome::Done, false);
        }
    }

    fn visit(&self, actor: &Actor, node: &Node, index: usize) -> Reply {
        let reply = actor.send(node, &Request::visit(HOST, &format!("/page/{index}")));
        if reply.is_success() {
            actor.expect(&self.pages[index], &reply, Freshness::Local, |page| {
                page.is_some_and(|page| page.is(reply.body()))
            });
        } else if !reply.is_failure() {
            actor.expect(&self.exists, &reply, Freshness::Local, |exists| !exists);
        }
        reply
    }
}
