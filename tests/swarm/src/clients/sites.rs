//! Publishes releases of a site in one of the shared buckets, and visits it.
//!
//! Each release has a password for its staff's pages, and for those that the site gets from an
//! origin. A public access block may hide the releases, but must not lift the password.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rand::RngExt as _;

use super::web_server::{Response, serve};
use crate::actor::Actor;
use crate::body::{Body, PRIVATE_MARKER};
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{Freshness, Register};
use crate::network::Node;
use crate::objects::Bucket;
use crate::request::{Reply, Request, Sender};

const HOST: &str = "www.example.org";
const LOGIN: &str = "ada:staff-only";
const STAFF_PAGES: [&str; 2] = ["/staff/plan", "/api/staff/plan"];

pub(crate) struct Sites {
    bucket: Exclusive<&'static str>,
    /// The home page of the live release.
    page: Register<Option<Body>>,
    /// Whether the bucket has a public access block.
    is_blocked: Register<bool>,
    /// Whether the site has its names.
    exists: Register<bool>,
}

impl Default for Sites {
    fn default() -> Self {
        Self {
            bucket: Exclusive::default(),
            page: Register::ordered(HOST, None),
            is_blocked: Register::ordered(HOST, false),
            exists: Register::ordered(HOST, false),
        }
    }
}

impl Feature for Sites {
    fn set_up(&self, actor: &mut Actor) {
        let bucket = actor.bucket(Bucket::takes_rules);
        bucket.has_site.set(true);
        self.bucket.set(bucket.name);
        let origin = serve(|request| Response {
            status: 200,
            cache_control: "max-age=60",
            body: if request.path.contains("staff") {
                PRIVATE_MARKER.into()
            } else {
                "open".into()
            },
        });
        let file = format!(
            "domains = ['{HOST}']\norigins.api.urls = ['{origin}']\n[[rules]]\npath = \
             '/api/*'\norigin = 'api'"
        );

        // The site gets its name only when a release has brought the password.
        let route = format!("/-/sites/{}", bucket.name);
        actor.demand(&Request::put(&route));
        actor.insist(HOST, |actor| {
            let node = actor.node();
            let is_live = self.publish(actor, &node);
            let request = Request::put(&route).body(file.clone());
            let is_done = is_live && actor.write(&node, &self.exists, true, request).is_success();
            is_done.then_some(()).ok_or("there is no site".into())
        });
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let staff_page = actor.pick(&STAFF_PAGES).unwrap();
        match actor.random.random_range(0..100) {
            0..6 => drop(self.publish(actor, &node)),
            6..14 => {
                let was_blocked = self
                    .is_blocked
                    .writes()
                    .pop()
                    .is_some_and(|last| last.value);
                self.block(actor, &node, !was_blocked);
                // No change of a setting may open a page.
                for page in STAFF_PAGES {
                    actor.send(&node, &Request::visit(HOST, page));
                }
            }
            14..20 => {
                let login = format!("Basic {}", BASE64_STANDARD.encode(LOGIN));
                let request = Request::visit(HOST, staff_page).header("authorization", login);
                actor.send(&node, &request.by(Sender::Invited));
            }
            20..45 => drop(actor.send(&node, &Request::visit(HOST, staff_page))),
            _ => drop(self.visit(actor, &node)),
        }
    }

    fn check(&self, actor: &mut Actor) {
        for node in actor.own_nodes() {
            actor.insist(HOST, |actor| {
                self.block(actor, &node, false);
                let reply = self.visit(actor, &node);
                reply.is_success().then_some(()).ok_or(reply.describe())
            });
        }
    }
}

impl Sites {
    /// Publishes a release with a new home page, and returns whether it is live.
    fn publish(&self, actor: &mut Actor, node: &Node) -> bool {
        let page = actor.new_body(false);
        let folder = actor.swarm.new_folder("release");
        let headers =
            format!("/staff/*\n  Basic-Auth: {LOGIN}\n/api/staff/*\n  Basic-Auth: {LOGIN}");
        std::fs::create_dir(folder.join("staff")).unwrap();
        std::fs::write(folder.join("staff/plan"), PRIVATE_MARKER).unwrap();
        std::fs::write(folder.join("home"), page.bytes()).unwrap();
        std::fs::write(folder.join("index.html"), "welcome").unwrap();
        std::fs::write(folder.join("_headers"), headers).unwrap();
        let line = format!("publish {} {}", folder.display(), self.bucket.get());
        actor.write_by_command(node, &self.page, Some(page), &line)
    }

    /// Sets or removes the public access block.
    fn block(&self, actor: &Actor, node: &Node, is_blocked: bool) {
        let target = format!("/{}?publicAccessBlock", self.bucket.get());
        let xml = "<PublicAccessBlockConfiguration><BlockPublicAcls>true</\
                   BlockPublicAcls><IgnorePublicAcls>true</IgnorePublicAcls></\
                   PublicAccessBlockConfiguration>";
        let request = if is_blocked {
            Request::put(&target).body(xml)
        } else {
            Request::delete(&target)
        };
        actor.write(node, &self.is_blocked, is_blocked, request.s3());
    }

    /// Asks for the home page, and judges the answer.
    fn visit(&self, actor: &Actor, node: &Node) -> Reply {
        let reply = actor.send(node, &Request::visit(HOST, "/home"));
        let may_be = |register, value| {
            let possible = actor.possible(register, reply.span, Freshness::Local);
            possible.contains(&value)
        };
        if reply.is_success() {
            actor.expect(&self.is_blocked, &reply, Freshness::Access, |is| !is);
            actor.expect(&self.page, &reply, Freshness::Local, |page| {
                page.is_some_and(|page| page.is(reply.body()))
            });
        } else if !reply.is_failure()
            && !may_be(&self.is_blocked, true)
            && !may_be(&self.exists, false)
        {
            actor.expect(&self.page, &reply, Freshness::Local, Option::is_none);
        }
        reply
    }
}
