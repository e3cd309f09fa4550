//! The buckets and keys that all features share, and the requests that are judged by their model.

use std::ops::Range;
use std::sync::Arc;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::actor::Actor;
use crate::body::{Body, INLINE};
use crate::exclusive::Exclusive;
use crate::model::{Freshness, Outcome, Register, Span, Write};
use crate::network::Node;
use crate::request::{Reply, Request, elements};

/// The folder of each bucket that may be made public.
pub(crate) const PUBLIC: &str = "pub/";
/// The folder of each bucket that has private content.
pub(crate) const PRIVATE: &str = "own/";
/// The folder of each bucket that lifecycle rules cover. Its content is private too.
pub(crate) const TEMPORARY: &str = "tmp/";

/// A key of a bucket, a version of a key, or a loose blob.
#[derive(Debug)]
pub(crate) struct Object {
    /// Its name is the path of the object.
    pub(crate) content: Register<Option<Body>>,
    pub(crate) is_private: bool,
    /// After how many days a lifecycle rule may delete a content.
    pub(crate) lifetime: Exclusive<Option<u32>>,
    /// The ids that uploads have got in a bucket with versions, oldest answer first.
    pub(crate) versions: Exclusive<Vec<Arc<Version>>>,
}

/// A version of an object in a bucket with versions.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) id: String,
    pub(crate) body: Body,
    /// When its upload was made.
    pub(crate) upload: Span,
    /// The day on which its upload began.
    pub(crate) day: u32,
    /// It exists until a client destroys it.
    pub(crate) exists: Register<bool>,
}

impl Object {
    pub(crate) fn new(path: String, is_strong: bool, is_private: bool) -> Arc<Self> {
        let content = if is_strong {
            Register::ordered(path, None)
        } else {
            Register::plain(path, None)
        };
        Arc::new(Self {
            content,
            is_private,
            lifetime: Exclusive::default(),
            versions: Exclusive::default(),
        })
    }

    pub(crate) fn path(&self) -> &str {
        &self.content.name
    }

    pub(crate) fn is_strong(&self) -> bool {
        self.content.is_ordered
    }

    /// Returns how fresh a read with a key must be.
    pub(crate) fn freshness(&self) -> Freshness {
        if self.is_strong() {
            Freshness::Linearizable
        } else {
            Freshness::Local
        }
    }

    /// Returns the size of what was written last, whether or not that has succeeded.
    fn last_size(&self) -> usize {
        let last = self.content.writes().pop().and_then(|write| write.value);
        last.map_or(0, |body| body.size)
    }

    /// Returns whether a rule may have deleted what was written on `day`.
    pub(crate) fn may_have_expired(&self, day: u32, today: u32) -> bool {
        self.lifetime.get().is_some_and(|days| day + days <= today)
    }
}

/// What distinguishes a bucket from the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Strong,
    Eventual,
    /// It is strong, and keeps versions.
    Versioned,
    /// It is strong, and is removed and created again, so it keeps no setting.
    Transient,
}

/// A bucket. It has few keys, so that requests often meet at one.
#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) objects: Vec<Arc<Object>>,
    /// Whether strangers may read its folder [`PUBLIC`].
    pub(crate) is_public: Register<bool>,
    /// A number that grows with each removal.
    pub(crate) incarnation: Register<usize>,
    /// Whether it has a site, and so can be neither public nor removed.
    pub(crate) has_site: Exclusive<bool>,
}

impl Bucket {
    fn new(name: &'static str, kind: Kind) -> Self {
        let mut objects = Vec::new();
        for folder in [PUBLIC, PRIVATE, TEMPORARY] {
            for file in ["a", "b"] {
                let path = format!("/{name}/{folder}{file}");
                objects.push(Object::new(path, kind != Kind::Eventual, folder != PUBLIC));
            }
        }
        Self {
            name,
            kind,
            objects,
            is_public: Register::ordered(format!("/{name}/{PUBLIC}"), false),
            incarnation: Register::ordered(format!("/{name}"), 0),
            has_site: Exclusive::default(),
        }
    }

    /// Returns whether it is strong, and keeps the settings that it is given.
    pub(crate) fn takes_rules(&self) -> bool {
        matches!(self.kind, Kind::Strong | Kind::Versioned)
    }

    /// Returns the key of one of its objects.
    pub(crate) fn key_of<'a>(&self, object: &'a Object) -> &'a str {
        object.path().split_at(self.name.len() + 2).1
    }

    pub(crate) fn folder(&self, folder: &str) -> Vec<Arc<Object>> {
        let mut objects = self.objects.clone();
        objects.retain(|object| self.key_of(object).starts_with(folder));
        objects
    }
}

/// Choosing buckets and objects.
impl Actor {
    /// Creates a bucket, which all features that are set up later may use.
    pub(crate) fn create_bucket(&mut self, name: &'static str, kind: Kind) -> Arc<Bucket> {
        let mut target = format!("/-/buckets/{name}");
        if kind == Kind::Eventual {
            target += "?consistency=eventual";
        }
        self.demand(&Request::put(&target));
        if kind == Kind::Versioned {
            let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
            self.demand(&Request::put(&format!("/{name}?versioning")).s3().body(xml));
        }
        let bucket = Arc::new(Bucket::new(name, kind));
        self.swarm.buckets.lock().push(Arc::clone(&bucket));
        bucket
    }

    pub(crate) fn buckets(&self, is_wanted: impl Fn(&Bucket) -> bool) -> Vec<Arc<Bucket>> {
        let mut buckets = self.swarm.buckets.get();
        buckets.retain(|bucket| is_wanted(bucket));
        buckets
    }

    /// Picks one of the wanted buckets, of which there must be one.
    pub(crate) fn bucket(&mut self, is_wanted: impl Fn(&Bucket) -> bool) -> Arc<Bucket> {
        let buckets = self.buckets(is_wanted);
        self.pick_popular(&buckets).unwrap()
    }

    /// Picks an object in `folder` of a bucket. The empty folder is the whole bucket.
    pub(crate) fn object(&mut self, bucket: &Bucket, folder: &str) -> Arc<Object> {
        self.pick_popular(&bucket.folder(folder)).unwrap()
    }

    /// Sends half of the requests for objects in buckets to the S3 API.
    pub(crate) fn either_api(&mut self, request: Request) -> Request {
        if !request.subject.starts_with("/blobs/") && self.chance(50) {
            return request.s3();
        }
        request
    }
}

/// Writing.
impl Actor {
    /// Uploads, reads or deletes an object, at a random node.
    pub(crate) fn use_object(&mut self, object: &Object) {
        let node = self.node();
        match self.random.random_range(0..100) {
            0..35 => drop(self.upload(&node, object)),
            35..45 => drop(self.delete(&node, object)),
            45..65 => drop(self.download_range(&node, object)),
            _ => drop(self.download(&node, object)),
        }
    }

    /// Gives an object a new content.
    pub(crate) fn upload(&mut self, node: &Node, object: &Object) -> Reply {
        let body = self.new_body(object.is_private);
        let request = self.either_api(Request::put(object.path()).body(body.bytes()));
        self.store(node, object, body, request)
    }

    /// Sends any request that gives an object the content `body`.
    pub(crate) fn store(
        &self,
        node: &Node,
        object: &Object,
        body: Body,
        request: Request,
    ) -> Reply {
        let day = self.swarm.today.get();
        let number = self.begin_write(node, &object.content, Some(body));
        let reply = self.send(node, &request.about(object.path()));
        let is_on_two_disks = reply.header("durable-copies") != "1";
        self.end_write(&object.content, number, reply.outcome, is_on_two_disks);

        let id = reply.header("x-amz-version-id");
        if reply.is_success() && !id.is_empty() {
            object.versions.lock().push(Arc::new(Version {
                id: id.to_owned(),
                body,
                upload: reply.span,
                day,
                exists: Register::ordered(object.path(), true),
            }));
        }
        reply
    }

    pub(crate) fn delete(&mut self, node: &Node, object: &Object) -> Reply {
        let request = self.either_api(Request::delete(object.path()));
        let reply = self.write(node, &object.content, None, request);
        if reply.is_not_found() {
            self.judge_download(object, &reply, object.freshness());
        }
        reply
    }
}

/// Reading.
impl Actor {
    /// Downloads an object. Also returns its content, if it has one and the node has answered.
    pub(crate) fn download(&mut self, node: &Node, object: &Object) -> (Reply, Option<Body>) {
        let request = self.either_api(Request::get(object.path()));
        let reply = self.send(node, &request);
        let body = self.judge_download(object, &reply, object.freshness());
        (reply, body)
    }

    /// Downloads several of the largest objects. Clients alone would rarely ask for one while a
    /// short fault of a disk lasts.
    pub(crate) fn download_some(&mut self) {
        let mut objects = Vec::new();
        for bucket in self.buckets(|_| true) {
            objects.extend(bucket.objects.iter().cloned());
        }
        objects.sort_by_key(|object| object.last_size());
        for object in objects.iter().rev().take(4) {
            let node = self.node();
            if self.download(&node, object).0.status() == 0 {
                return;
            }
        }
    }

    fn download_range(&mut self, node: &Node, object: &Object) -> Reply {
        // Most ranges begin inside the content that was written last.
        let first = self.random.random_range(0..=object.last_size());
        let length = self
            .chance(50)
            .then(|| self.random.random_range(0..200_000));
        let last = length.map(|length| first + length);
        let range = format!(
            "bytes={first}-{}",
            last.map_or(String::new(), |n| n.to_string())
        );
        let request = self.either_api(Request::get(object.path()).header("range", range));

        let reply = self.send(node, &request);
        if reply.status() == 206 {
            let size = reply.header("content-range").rsplit('/').next();
            let size: usize = size.unwrap().parse().unwrap_or_default();
            let range: Range<usize> = first..last.map_or(size, |last| size.min(last + 1));
            self.observe(object, &reply, object.freshness(), |content| {
                content.is_some_and(|body| body.has(size, range.clone(), reply.body()))
            });
        } else if reply.status() == 416 {
            self.observe(object, &reply, object.freshness(), |content| {
                content.is_some_and(|body| body.size <= first)
            });
        } else {
            self.judge_download(object, &reply, object.freshness());
        }
        reply
    }

    /// Judges the reply to a request for a whole object, and returns the content that it has.
    pub(crate) fn judge_download(
        &self,
        object: &Object,
        reply: &Reply,
        freshness: Freshness,
    ) -> Option<Body> {
        if reply.is_success() {
            return self.observe(object, reply, freshness, |content| {
                content.is_some_and(|body| body.is(reply.body()))
            });
        }
        if reply.is_not_found() {
            self.observe(object, reply, freshness, |content| content.is_none());
        } else if reply.describe() == "503 lost" && !self.may_be_lost(object) {
            // A later write would hide the loss from the final checks.
            self.fail(object.path(), "a node says that its content is lost");
        }
        None
    }

    /// Lists a bucket, and judges what the list says of each key.
    pub(crate) fn list(&mut self, node: &Node, bucket: &Bucket) -> Reply {
        let name = bucket.name;
        let request = if self.chance(50) {
            Request::get(&format!("/{name}?list-type=2")).s3()
        } else {
            Request::get(&format!("/-/buckets/{name}")).about(&format!("/{name}"))
        };
        let reply = self.send(node, &request);
        if reply.is_success() || reply.is_not_found() {
            let listed = sizes_in(&reply);
            for object in &bucket.objects {
                let entry = listed.iter().find(|(key, _)| key == bucket.key_of(object));
                self.observe(object, &reply, object.freshness(), |content| {
                    content.map(|body| body.size as u64) == entry.map(|(_, size)| *size)
                });
            }
        }
        reply
    }

    /// Fails the run unless the object may have had a content that `explains` the reply, and
    /// returns that content.
    pub(crate) fn observe(
        &self,
        object: &Object,
        reply: &Reply,
        freshness: Freshness,
        explains: impl Fn(Option<Body>) -> bool,
    ) -> Option<Body> {
        let today = self.swarm.today.get();
        let is_explanation = |write: &Write<Option<Body>>| {
            explains(write.value) || object.may_have_expired(write.day, today) && explains(None)
        };
        let timeline = self.swarm.timeline.lock();
        let content = &object.content;
        match content.observe(reply.span, freshness, &timeline, is_explanation) {
            Ok(content) => content,
            Err(allowed) => {
                let text = format!("the answer is {}, but {allowed}", reply.describe());
                self.fail(object.path(), text);
                None
            }
        }
    }

    /// Checks that all nodes serve an object, with the same content, after the faults have ended.
    pub(crate) fn check_object(&mut self, object: &Object) {
        if self.may_be_lost(object) {
            // It may have no bytes, so do what `doctor` advises for such a file.
            self.insist(object.path(), |actor| {
                let node = actor.node();
                let (found, _) = actor.download(&node, object);
                let reply = actor.upload(&node, object);
                // A network that encrypts everything accepts no blob under a common GUID.
                let was_never_stored =
                    found.is_not_found() && reply.describe() == "409 no-encryption";
                let is_whole = reply.is_success() || was_never_stored;
                is_whole.then_some(()).ok_or(reply.describe())
            });
            return;
        }
        let mut contents = Vec::new();
        for node in self.own_nodes() {
            contents.push(self.insist(object.path(), |actor| {
                let (reply, body) = actor.download(&node, object);
                if reply.is_success() || reply.is_not_found() {
                    return Ok(body);
                }
                Err(format!("{node} says {} {}", reply.status(), reply.text()))
            }));
        }
        if object.last_size() > INLINE {
            // During the faults, a range that always breaks off looks like one that a fault has
            // hit.
            let seed = self.random.random();
            self.insist(object.path(), |actor| {
                // Each attempt asks for the same range.
                actor.random = ChaCha8Rng::seed_from_u64(seed);
                let node = actor.node();
                let reply = actor.download_range(&node, object);
                (!reply.is_failure()).then_some(()).ok_or(reply.describe())
            });
        }
        // An object that is due may expire between two of these reads.
        let may_expire = self.swarm.today.get() > 0 && object.lifetime.get().is_some();
        if !may_expire && contents.iter().any(|content| *content != contents[0]) {
            self.fail(object.path(), format!("the nodes differ: {contents:?}"));
        }
    }

    /// Returns whether some content of an object may have been on only one disk, which was then
    /// destroyed. The guarantees allow that only outside strong buckets.
    fn may_be_lost(&self, object: &Object) -> bool {
        let timeline = self.swarm.timeline.lock();
        let is_exposed = |write: &Write<Option<Body>>| {
            let is_safe = write.outcome == Outcome::Refused || write.is_on_two_disks;
            write.value.is_some() && !is_safe && timeline.is_destroyed(write.node)
        };
        !object.is_strong() && object.content.writes().iter().any(is_exposed)
    }
}

/// Returns the keys and sizes in a listing of either API.
fn sizes_in(reply: &Reply) -> Vec<(String, u64)> {
    let mut sizes = Vec::new();
    for object in reply.json()["objects"].as_array().into_iter().flatten() {
        let key = object["key"].as_str().unwrap();
        sizes.push((key.to_owned(), object["size"].as_u64().unwrap()));
    }
    for entry in elements(&reply.text(), "Contents") {
        let key = elements(entry, "Key")[0];
        sizes.push((key.to_owned(), elements(entry, "Size")[0].parse().unwrap()));
    }
    sizes
}
