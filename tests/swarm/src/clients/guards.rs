//! Opens the private folder of a bucket to the holders of a signature, and the pages of an origin
//! to those whom a login server admits.
//!
//! The signer's key is replaced and brought back, and the login server fails at times. A stranger
//! must get nothing, whatever is cached.

use std::sync::Arc;

use gossip_cdn_cluster::signer::{OTHER_PUBLIC_KEY, PUBLIC_KEY, as_cookies, custom};
use rand::RngExt as _;

use super::web_server::{Received, Response, serve};
use crate::actor::Actor;
use crate::body::PRIVATE_MARKER;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{Freshness, Register};
use crate::network::Node;
use crate::objects::{Bucket, Kind, PRIVATE, TEMPORARY};
use crate::plan::Shape;
use crate::request::{Reply, Request, Sender};

const HOST: &str = "films.example.org";
const STAFF_PAGE: &str = "/staff/plan";
/// The cookie that [`judge_login`] admits.
pub(crate) const SESSION: &str = "session=ada";

pub(crate) struct Guards {
    bucket: Exclusive<Option<Arc<Bucket>>>,
    /// The site's file, without its signers.
    file: Exclusive<String>,
    /// Whether the site has the key that has signed the visitors' URLs.
    has_signer: Register<bool>,
}

impl Default for Guards {
    fn default() -> Self {
        Self {
            bucket: Exclusive::default(),
            file: Exclusive::default(),
            has_signer: Register::ordered(HOST, false),
        }
    }
}

/// Answers like a login server, which fails for the cookie `session=crash`.
pub(crate) fn judge_login(request: &Received) -> Response {
    let status = if request.headers.contains(SESSION) {
        202
    } else if request.headers.contains("session=crash") {
        500
    } else {
        401
    };
    Response {
        status,
        cache_control: "max-age=60",
        body: Vec::new(),
    }
}

impl Feature for Guards {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn set_up(&self, actor: &mut Actor) {
        let free = actor.buckets(|it| it.kind != Kind::Transient && !it.has_site.get());
        let bucket = actor.pick(&free);
        let bucket = bucket.unwrap_or_else(|| actor.create_bucket("films", Kind::Strong));
        bucket.has_site.set(true);
        self.bucket.set(Some(bucket));

        let app = serve(|_| Response {
            status: 200,
            cache_control: "public, max-age=60",
            body: PRIVATE_MARKER.into(),
        });
        let login = serve(judge_login);
        self.file.set(format!(
            "domains = ['{HOST}']
            files = 'bucket'
            origins.app.urls = ['{app}']
            origins.login = {{ urls = ['{login}'], check = '/', own_cookies = ['session'] }}
            rules = [
                {{ path = '/{PRIVATE}*', signed_by = ['shop'], private_files = true }},
                {{ path = '/staff/*', origin = 'app', forward_auth = 'login' }},
            ]"
        ));
        self.restore_signer(actor);
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let bucket = self.bucket();
        match actor.random.random_range(0..100) {
            0..8 => {
                let has_signer = actor.chance(60);
                self.set_signer(actor, &node, has_signer);
                actor.await_gossip();
                for node in actor.own_nodes() {
                    self.download(actor, &node);
                }
            }
            8..20 => {
                // Even a signature for everything opens only what the rule opens.
                let object = actor.object(&bucket, TEMPORARY);
                let target = format!("/{}?{}", bucket.key_of(&object), custom("*"));
                actor.send(&node, &Request::visit(HOST, &target));
                let object = actor.object(&bucket, PRIVATE);
                let target = format!("/{}", bucket.key_of(&object));
                actor.send(&node, &Request::visit(HOST, &target));
            }
            20..50 => drop(visit_staff_page(actor, &node)),
            _ => drop(self.download(actor, &node)),
        }
    }

    fn check(&self, actor: &mut Actor) {
        self.restore_signer(actor);
        for node in actor.own_nodes() {
            actor.insist(HOST, |actor| {
                let download = self.download(actor, &node);
                if !download.is_success() && !download.is_not_found() {
                    return Err(download.describe());
                }
                let page = visit_staff_page(actor, &node);
                page.is_success().then_some(()).ok_or(page.describe())
            });
        }
    }
}

impl Guards {
    fn bucket(&self) -> Arc<Bucket> {
        self.bucket.get().unwrap()
    }

    fn restore_signer(&self, actor: &mut Actor) {
        actor.insist(HOST, |actor| {
            let node = actor.node();
            let reply = self.set_signer(actor, &node, true);
            reply.is_success().then_some(()).ok_or(reply.describe())
        });
    }

    fn set_signer(&self, actor: &Actor, node: &Node, has_signer: bool) -> Reply {
        let key = if has_signer {
            PUBLIC_KEY
        } else {
            OTHER_PUBLIC_KEY
        };
        let file = format!("signers.shop = '''{key}'''\n{}", self.file.get());
        let request = Request::put(&format!("/-/sites/{}", self.bucket().name)).body(file);
        actor.write(node, &self.has_signer, has_signer, request)
    }

    /// Asks for a private object with a signed URL or signed cookies, and judges the answer.
    fn download(&self, actor: &mut Actor, node: &Node) -> Reply {
        let bucket = self.bucket();
        let object = actor.object(&bucket, PRIVATE);
        let path = format!("/{}", bucket.key_of(&object));
        let query = custom(&format!("http://{HOST}/{PRIVATE}*"));
        let request = if actor.chance(50) {
            Request::visit(HOST, &format!("{path}?{query}"))
        } else {
            Request::visit(HOST, &path).header("cookie", as_cookies(&query))
        };
        let reply = actor.send(node, &request.by(Sender::Invited));
        actor.expect_right(&self.has_signer, &reply, 403);
        // A node that has not heard of the site answers 404 for another reason.
        if reply.is_success() {
            actor.judge_download(&object, &reply, Freshness::Local);
        }
        reply
    }
}

/// Visits the guarded page with a session, so that it is cached, and then without one.
fn visit_staff_page(actor: &Actor, node: &Node) -> Reply {
    let with_cookie = |cookie| Request::visit(HOST, STAFF_PAGE).header("cookie", cookie);
    let reply = actor.send(node, &with_cookie(SESSION).by(Sender::Invited));
    for cookie in ["session=eve", "session=crash"] {
        actor.send(node, &with_cookie(cookie));
    }
    actor.send(node, &Request::visit(HOST, STAFF_PAGE));
    reply
}
