//! Sends every route of the native API with every kind of credential, and compares the answers with
//! a table.
//!
//! The table names the clients that each route admits. It shares no code with the node's own check.
//! A route that has no row fails the test.

use std::collections::BTreeSet;

use gossip_cdn_cluster::{Node, PATIENCE, ROOT, eventually};
use gossip_cdn_protocol::wire::Kind;
use serde_json::json;

use crate::access::shared_links::{share, share_blob};
use crate::api::expected::GUID;
use crate::virtual_time;

/// The clients that a route admits. Lists of clients are separated by spaces.
#[derive(Debug, Clone, Copy)]
enum Admits {
    Anybody,
    AnyKey,
    /// [`ADMINS`], and these clients.
    AdminsAnd(&'static str),
    Only(&'static str),
    /// Those who may read the target: by a key, by a shared link, or because it is public.
    Readers,
    /// Those who may read the target with their key.
    Sharers,
    /// The readers of the target's folder.
    Listers,
    /// The readers of the target's folder, but only with a key.
    ListersWithKey,
    /// Those who may add a new object next to the target.
    Creators,
    Writers,
    Deleters,
}

use Admits::{
    AdminsAnd, AnyKey, Anybody, Creators, Deleters, Listers, ListersWithKey, Only, Readers,
    Sharers, Writers,
};

/// The clients that may do everything that an issued key can be allowed to do.
const ADMINS: &str = "admin-key root admin";
/// The other issued keys. Each is named after its permission.
const ISSUED: &str = "read write create delete metrics read:app write:app create:app delete:app \
                      admin:app admin:other read,write,delete:app/in/ read,write,delete:app/out/";

/// The routes that do not depend on a target. They come with the path that is sent, if it differs
/// from the route.
const NODE_ROUTES: &[(&str, &str, Admits)] = &[
    ("GET /", "", Anybody),
    ("GET /healthz", "", Anybody),
    ("GET /readyz", "", Anybody),
    ("GET /openapi.json", "", Anybody),
    ("GET /-/assets/{name}", "/-/assets/page.css", Anybody),
    ("GET /-/admin-key", "", Anybody),
    ("GET /-/whoami", "", AnyKey),
    ("POST /-/sessions", "", AnyKey),
    ("DELETE /-/sessions", "", AnyKey),
    ("GET /-/status", "", AdminsAnd("read")),
    ("GET /-/members", "", AdminsAnd("read")),
    ("GET /-/network", "", AdminsAnd("read")),
    ("GET /-/placement", "", AdminsAnd("read")),
    ("GET /-/sites", "", AdminsAnd("read")),
    ("GET /-/doctor", "", AdminsAnd("")),
    ("GET /-/health", "", AdminsAnd("read")),
    ("GET /-/health/files", "", AdminsAnd("read")),
    ("GET /metrics", "", AdminsAnd("read metrics")),
    (
        "GET /-/events",
        "",
        AdminsAnd(
            "read read:app admin:app admin:other read,write,delete:app/in/ \
             read,write,delete:app/out/",
        ),
    ),
    ("GET /blobs", "", AdminsAnd("read")),
    ("POST /blobs", "", AdminsAnd("write create")),
    ("PUT /", "", AdminsAnd("write create")),
    ("PUT /{file_name}", "/a.txt", AdminsAnd("write create")),
    ("GET /-/messages", "", AdminsAnd("read")),
    ("GET /-/messages/stream", "", AdminsAnd("read")),
    ("GET /-/messages/{id}", "", AdminsAnd("read")),
    ("POST /-/messages", "", AdminsAnd("write create")),
    ("PUT /-/messages/history/{id}", "", Only("admin-key")),
    ("POST /-/members", "", Only("admin-key")),
    ("DELETE /-/members/{id}", "", Only("admin-key")),
    ("POST /-/placement", "", Only("admin-key")),
    ("GET /-/disks", "", AdminsAnd("read")),
    ("PUT /-/disks", "", Only("admin-key")),
    ("DELETE /-/disks", "", Only("admin-key")),
    ("POST /-/confirm-time", "", Only("admin-key")),
    ("POST /-/recover", "", Only("admin-key")),
    ("GET /-/trash", "", AdminsAnd("")),
    ("DELETE /-/trash", "", AdminsAnd("")),
    ("GET /-/trash/content", "", AdminsAnd("")),
    ("POST /-/trash/restore", "", AdminsAnd("")),
    ("PUT /-/trash/settings", "", AdminsAnd("")),
    ("GET /-/returned", "", AdminsAnd("")),
    ("DELETE /-/returned", "", AdminsAnd("")),
    ("POST /-/scrub", "", AdminsAnd("")),
    ("GET /-/identities", "", AdminsAnd("")),
    ("GET /-/explanation", "", AdminsAnd("")),
    ("PUT /-/policies/{name}", "/-/policies/one", AdminsAnd("")),
    (
        "DELETE /-/policies/{name}",
        "/-/policies/one",
        AdminsAnd(""),
    ),
    ("DELETE /-/roles/{name}", "/-/roles/one", AdminsAnd("")),
    (
        "DELETE /-/providers/{name}",
        "/-/providers/one",
        AdminsAnd(""),
    ),
    // These have a provider's token in place of a key.
    ("GET /-/credentials", "", Anybody),
    ("GET /-/sign-in/{provider}", "/-/sign-in/one", Anybody),
    ("GET /-/sign-in", "", Anybody),
    ("GET /-/keys", "", AdminsAnd("")),
    ("POST /-/keys", "", AdminsAnd("")),
    (
        "DELETE /-/keys/{id}",
        "/-/keys/GCDN0123456789ABCDEF",
        AdminsAnd(""),
    ),
    (
        "POST /-/keys/{id}/rotation",
        "/-/keys/GCDN0123456789ABCDEF/rotation",
        AdminsAnd(""),
    ),
    ("GET /-/access", "", AdminsAnd("")),
    ("GET /-/audit", "", AdminsAnd("")),
    (
        "DELETE /-/invitations/{id}",
        "/-/invitations/GCDN8123456789ABCDEF",
        AdminsAnd(""),
    ),
    // The key `read:app` has created this link.
    ("DELETE /-/shares/{token}", "", AdminsAnd("read:app")),
    ("POST /-/invitations", "", Only("admin-key")),
    ("POST /-/members/{id}/expel", "", Only("admin-key")),
    (
        "POST /-/owners/{name}/expel",
        "/-/owners/ada/expel",
        Only("admin-key"),
    ),
    ("POST /-/secret", "", Only("admin-key")),
    ("POST /-/backup", "", Only("admin-key")),
    ("POST /-/backup/signature", "", Only("admin-key")),
    ("PUT /-/backup/last", "", Only("admin-key")),
    ("GET /-/buckets", "", AnyKey),
    (
        "GET /-/buckets/{bucket}",
        "/-/buckets/app",
        AdminsAnd("read read:app admin:app"),
    ),
    (
        "PUT /-/buckets/{bucket}",
        "/-/buckets/app",
        AdminsAnd(
            "write create write:app create:app admin:app read,write,delete:app/in/ \
             read,write,delete:app/out/",
        ),
    ),
    (
        "PATCH /-/buckets/{bucket}",
        "/-/buckets/app?public=true&prefix=www/",
        AdminsAnd("admin:app"),
    ),
    (
        "POST /-/buckets/{bucket}/restore",
        "/-/buckets/app/restore?prefix=in/&at=2020-01-01T00:00:00Z",
        AdminsAnd("admin:app read,write,delete:app/in/"),
    ),
    (
        "GET /-/settings/{bucket}",
        "/-/settings/app",
        AdminsAnd("admin:app"),
    ),
    (
        "PATCH /-/settings/{bucket}",
        "/-/settings/app",
        AdminsAnd("admin:app"),
    ),
    ("GET /-/sites/{bucket}", "/-/sites/app", AdminsAnd("")),
    ("PUT /-/sites/{bucket}", "/-/sites/app", AdminsAnd("")),
    (
        "PATCH /-/sites/{bucket}",
        "/-/sites/app?dry_run=true",
        AdminsAnd(""),
    ),
    ("DELETE /-/sites/{bucket}", "/-/sites/app", AdminsAnd("")),
    (
        "POST /-/sites/{bucket}/rollout",
        "/-/sites/app/rollout",
        AdminsAnd(
            "write create write:app create:app admin:app read,write,delete:app/in/ \
             read,write,delete:app/out/",
        ),
    ),
    (
        "POST /-/sites/{bucket}/rollback",
        "/-/sites/app/rollback?to=1",
        AdminsAnd("admin:app"),
    ),
    // The further rights depend on the body, or on the link: see `stored_links`.
    ("POST /-/links", "", AnyKey),
    ("GET /-/links", "", AnyKey),
    ("DELETE /-/links/{id}", "/-/links/0123456789abcdef", AnyKey),
    ("GET /-/setup", "", AdminsAnd("")),
    ("PUT /-/setup", "", AdminsAnd("")),
    ("GET /-/webhooks", "", AdminsAnd("read")),
    ("PUT /-/webhooks/{name}", "/-/webhooks/hook", AdminsAnd("")),
    (
        "DELETE /-/webhooks/{name}",
        "/-/webhooks/hook",
        AdminsAnd(""),
    ),
    (
        "DELETE /-/webhooks/{name}/dropped",
        "/-/webhooks/hook/dropped",
        AdminsAnd(""),
    ),
    ("GET /-/names", "", AdminsAnd("")),
    ("GET /-/hosts", "", AdminsAnd("")),
    ("PATCH /-/hosts", "", AdminsAnd("")),
    ("GET /-/dns", "", AdminsAnd("read")),
    ("GET /-/dns/delegation", "", AdminsAnd("read")),
    (
        "GET /-/dns/domains/{name}",
        "/-/dns/domains/cdn.example.org",
        AdminsAnd("read"),
    ),
    (
        "PATCH /-/dns/domains/{name}",
        "/-/dns/domains/cdn.example.org",
        AdminsAnd(""),
    ),
    (
        "DELETE /-/dns/domains/{name}",
        "/-/dns/domains/cdn.example.org",
        AdminsAnd(""),
    ),
    (
        "PUT /-/dns/withheld/{id}",
        "/-/dns/withheld/nobody",
        AdminsAnd(""),
    ),
    (
        "DELETE /-/dns/withheld/{id}",
        "/-/dns/withheld/nobody",
        AdminsAnd(""),
    ),
    ("GET /-/traffic", "", AdminsAnd("")),
    ("GET /-/access-logs", "", AdminsAnd("")),
    (
        "GET /-/traffic/{bucket}",
        "/-/traffic/app",
        AdminsAnd("admin:app"),
    ),
    (
        "GET /-/tail/{bucket}",
        "/-/tail/app",
        AdminsAnd("admin:app"),
    ),
    (
        "PUT /-/access-logs/{bucket}",
        "/-/access-logs/app",
        AdminsAnd("admin:app"),
    ),
    (
        "DELETE /-/access-logs/{bucket}",
        "/-/access-logs/app",
        AdminsAnd("admin:app"),
    ),
    ("GET /-/imports", "", AnyKey),
    (
        "GET /-/imports/{bucket}",
        "/-/imports/app",
        AdminsAnd("admin:app"),
    ),
    (
        "PUT /-/imports/{bucket}",
        "/-/imports/app",
        AdminsAnd("admin:app"),
    ),
    ("POST /-/explain", "", AdminsAnd("")),
    (
        "POST /-/purges",
        "/-/purges?url=http://app/",
        AdminsAnd("write"),
    ),
    (
        "GET /-/versions/{bucket}",
        "/-/versions/app",
        AdminsAnd("read read:app admin:app"),
    ),
    (
        "POST /-/versions/{bucket}",
        "/-/versions/app?key=in/a&version=null",
        AdminsAnd("admin:app read,write,delete:app/in/"),
    ),
    (
        "DELETE /-/buckets/{bucket}",
        "/-/buckets/other",
        AdminsAnd("delete admin:other"),
    ),
    (
        "DELETE /-/buckets/{bucket}",
        "/-/buckets/app",
        AdminsAnd("delete delete:app admin:app"),
    ),
    // OpenAPI cannot describe this route.
    (
        "GET /{bucket}",
        "/app",
        AdminsAnd("read read:app admin:app"),
    ),
];

/// The routes that are sent for each target. Those with a bucket in the path are sent only for
/// objects.
const TARGET_ROUTES: &[(&str, &str, Admits)] = &[
    ("GET /blobs/{id}", "", Readers),
    ("HEAD /blobs/{id}", "", Readers),
    ("GET /blobs/{id}/", "", Readers),
    ("GET /blobs/{id}/{name}", "", Readers),
    ("HEAD /blobs/{id}/{name}", "", Readers),
    ("GET /blobs/{id}/versions", "", Readers),
    ("GET /blobs/{id}/qr", "", Readers),
    ("GET /blobs/{id}/holders", "", AdminsAnd("read")),
    ("OPTIONS /blobs/{id}", "", Anybody),
    ("OPTIONS /blobs/{id}/{name}", "", Anybody),
    // An upload to a GUID is never an object, so a right in a bucket is not enough.
    ("PUT /blobs/{id}", "", AdminsAnd("write")),
    ("PUT /blobs/{id}/{name}", "", AdminsAnd("write")),
    ("DELETE /blobs/{id}", "", Deleters),
    ("DELETE /blobs/{id}/{name}", "", Deleters),
    ("POST /-/shares", "/-/shares?blob={id}", Sharers),
    (
        "POST /-/shares",
        "/-/shares?bucket={bucket}&key={key}",
        Sharers,
    ),
    (
        "POST /-/shares",
        "/-/shares?bucket={bucket}&key={folder}",
        Sharers,
    ),
    ("GET /{bucket}/{key}", "", Readers),
    ("GET /{bucket}/{key}", "/-/buckets/{bucket}/{key}", Readers),
    ("GET /{bucket}/{key}", "/~founder/{bucket}/{key}", Readers),
    ("GET /{bucket}/{key}", "/{bucket}/{folder}", Listers),
    ("GET /{bucket}/{key}", "/{bucket}/{folder}?zip", Listers),
    ("GET /{bucket}/{key}", "/{bucket}/{folder}?qr", Listers),
    ("GET /{bucket}/{key}", "/{bucket}/{key}?thumbnail", Readers),
    (
        "GET /-/buckets/{bucket}",
        "/-/buckets/{bucket}?prefix={folder}",
        ListersWithKey,
    ),
    ("HEAD /{bucket}/{key}", "", Readers),
    ("OPTIONS /{bucket}/{key}", "", Anybody),
    ("PUT /{bucket}/{key}", "", Writers),
    (
        "PUT /{bucket}/{key}",
        "/{bucket}/{key}-of-{client}",
        Creators,
    ),
    ("DELETE /{bucket}/{key}", "", Deleters),
];

/// A blob, or the object `{folder}a.txt` in a bucket.
struct Target {
    /// The bucket and the folder of an object.
    place: Option<(&'static str, &'static str)>,
    is_public: bool,
    is_listable: bool,
    /// The keys whose bucket and prefix cover the target. Each has only the rights in its name.
    scoped: &'static str,
    /// The shared links that open the target.
    links: &'static str,
}

const PRIVATE: Target = Target {
    place: None,
    is_public: false,
    is_listable: false,
    scoped: "",
    links: "",
};
const TARGETS: [Target; 5] = [
    Target {
        links: "blob-link",
        ..PRIVATE
    },
    Target {
        is_public: true,
        ..PRIVATE
    },
    Target {
        place: Some(("app", "in/")),
        scoped: "read:app write:app create:app delete:app admin:app read,write,delete:app/in/",
        links: "object-link folder-link",
        ..PRIVATE
    },
    Target {
        place: Some(("app", "www/")),
        is_public: true,
        scoped: "read:app write:app create:app delete:app admin:app",
        ..PRIVATE
    },
    Target {
        place: Some(("site", "docs/")),
        is_public: true,
        is_listable: true,
        ..PRIVATE
    },
];

struct Client {
    name: &'static str,
    key: String,
    /// The token of its shared link, if it has one.
    link: Option<String>,
}

struct Matrix {
    node: Node,
    agent: ureq::Agent,
    clients: Vec<Client>,
}

fn has(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|listed| listed == name)
}

impl Admits {
    fn includes(self, client: &str, target: &Target) -> bool {
        let is_admin = has(ADMINS, client);
        let has_key = has(ADMINS, client) || has(ISSUED, client);
        let rights = client
            .split_once(':')
            .filter(|_| has(target.scoped, client))
            .map_or(client, |(rights, _)| rights);
        let may = |right| {
            is_admin
                || rights == "admin"
                || !rights.contains(':') && rights.split(',').any(|named| named == right)
        };
        let has_link = has(target.links, client);
        match self {
            Anybody => true,
            AnyKey => has_key,
            AdminsAnd(clients) => is_admin || has(clients, client),
            Only(clients) => has(clients, client),
            Readers => may("read") || has_link || target.is_public,
            Sharers => may("read"),
            Listers => may("read") || has_link && client == "folder-link" || target.is_listable,
            ListersWithKey => may("read") || has_key && target.is_listable,
            Creators => may("write") || may("create"),
            Writers => may("write"),
            Deleters => may("delete"),
        }
    }
}

impl Target {
    /// Writes the target. Returns its GUID.
    fn store(&self, node: &Node) -> String {
        let path = match self.place {
            Some((bucket, folder)) => format!("/{bucket}/{folder}a.txt"),
            None => format!(
                "/blobs/00000000-0000-4000-8000-00000000000{}/a.txt?public={}",
                u8::from(self.is_public),
                self.is_public
            ),
        };
        // A small picture is its own thumbnail.
        let answer = node.put_with(
            &path,
            &[
                ("authorization", &format!("Bearer {ROOT}")),
                ("content-type", "image/png"),
            ],
            b"content",
        );
        assert!(answer.status < 300, "{path}: {}", answer.text());
        node.guid_of(&path)
    }
}

impl Matrix {
    fn new() -> Self {
        let node = Node::locked_with(&["--failed-logins", "0"]);
        let expired = node.issue_with(&json!({"may": ["admin"], "seconds": 1}));
        let revoked = node.issue(&["admin"]);
        node.revoke(&revoked);
        let guids = TARGETS.each_ref().map(|target| target.store(&node));
        for change in [
            "app?public=true&prefix=www/",
            "site?public=true&listable=true",
        ] {
            assert_eq!(
                node.as_admin("PATCH", &format!("/-/buckets/{change}"))
                    .status,
                200
            );
        }
        let admin = node.issue(&["admin"]);
        let links = [
            (
                "blob-link",
                share_blob(&node, ROOT, &format!("/blobs/{}", guids[0])),
            ),
            ("object-link", share(&node, ROOT, "bucket=app&key=in/a.txt")),
            ("folder-link", share(&node, ROOT, "bucket=app&key=in/")),
        ];
        let keys = [
            ("nobody", String::new()),
            ("wrong-secret", format!("{admin}0")),
            ("revoked", revoked),
            ("expired", expired.clone()),
            ("admin-key", node.admin_key()),
            ("root", ROOT.to_owned()),
            ("admin", admin),
        ];
        let keys = keys.into_iter().chain(
            ISSUED
                .split_whitespace()
                .map(|permission| (permission, node.issue(&[permission]))),
        );
        let links = links.map(|(name, link)| Client {
            name,
            key: String::new(),
            link: Some(link.split_once('?').unwrap().1.to_owned()),
        });
        let clients = keys
            .map(|(name, key)| Client {
                name,
                key,
                link: None,
            })
            .chain(links)
            .collect();
        eventually("the key has expired", || {
            node.ask(&expired, "GET", "/-/whoami").status == 401
        });
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_global(Some(PATIENCE));
        Self {
            node,
            agent: config.build().into(),
            clients,
        }
    }

    /// Sends a request as a client. This reuses the connection, and does not wait for the end of a
    /// stream.
    fn status(&self, client: &Client, method: &str, path: &str) -> u16 {
        let link = client
            .link
            .as_ref()
            .map(|link| format!("{}{link}", if path.contains('?') { '&' } else { '?' }));
        let url = self
            .node
            .url(&path.replace("{client}", &client.name.replace('/', "-")))
            + &link.unwrap_or_default();
        let mut request = ureq::http::Request::builder().method(method).uri(url);
        if !client.key.is_empty() {
            request = request.header("authorization", format!("Bearer {}", client.key));
        }
        let mut answer = match method {
            "PUT" | "POST" | "PATCH" => self.agent.run(request.body("other").unwrap()),
            _ => self.agent.run(request.body(()).unwrap()),
        }
        .unwrap_or_else(|error| panic!("{method} {path} as {}: {error}", client.name));
        if answer.body().mime_type() != Some("text/event-stream") {
            answer.body_mut().read_to_vec().unwrap();
        }
        answer.status().as_u16()
    }

    /// Returns the settings, the grants and the files. The digest of all records would not do,
    /// because a refusal adds to the audit trail.
    fn state(&self, target: &Target) -> [String; 4] {
        let (bucket, _) = target.place.unwrap_or(("app", ""));
        let objects = format!("/-/buckets/{bucket}");
        ["/-/setup", "/-/access", "/blobs", &objects].map(|path| {
            let answer = self.node.read(path);
            if answer.status == 200 {
                answer.text()
            } else {
                answer.status.to_string()
            }
        })
    }

    /// Sends a request as every client, and describes the answers that differ from the table.
    fn check(&self, method: &str, path: &str, admits: Admits, target: &Target) -> Vec<String> {
        let (admitted, refused): (Vec<_>, Vec<_>) = self
            .clients
            .iter()
            .partition(|client| admits.includes(client.name, target));
        let mut wrong = Vec::new();
        let before = self.state(target);
        for client in refused {
            let expected = match client.name {
                // A client with a valid key is never asked to log in.
                name if AnyKey.includes(name, target) => &[403][..],
                _ if client.link.is_some() || target.is_public && matches!(admits, Listers) => {
                    &[401, 403]
                }
                _ => &[401],
            };
            let status = self.status(client, method, path);
            if !expected.contains(&status) {
                wrong.push(format!(
                    "{method} {path} must refuse {} with {expected:?}, but answers {status}",
                    client.name
                ));
            }
        }
        if self.state(target) != before {
            wrong.push(format!("a refused {method} {path} has changed a record"));
        }
        // An object has no file name, so its GUID has no index page and no link that ends in a
        // name.
        let lacks_name = target.place.is_some()
            && path.starts_with("/blobs/")
            && (path.ends_with('/') || path.ends_with("/a.txt"));
        for client in admitted {
            let status = self.status(client, method, path);
            // Many requests are incomplete on purpose, so that they have no effect. They fail after
            // the access check.
            let is_failed_read = matches!(admits, Readers | Listers | ListersWithKey)
                && status >= 400
                && !lacks_name;
            if is_failed_read || matches!(status, 401 | 403 | 405 | 500..) {
                wrong.push(format!(
                    "{method} {path} must admit {}, but answers {status}",
                    client.name
                ));
            }
            if status < 300
                && (matches!(admits, Writers | Deleters)
                    || method == "PUT" && path.starts_with("/blobs/"))
            {
                target.store(&self.node);
            }
        }
        wrong
    }
}

/// The method and the path to send for a row.
fn request_of<'a>(route: &'a str, path: &'a str) -> (&'a str, &'a str) {
    let (method, pattern) = route.split_once(' ').unwrap();
    (method, if path.is_empty() { pattern } else { path })
}

#[test]
fn every_route_has_a_row() {
    let _world = virtual_time();
    let document = Node::alone().get("/openapi.json").json();
    let mut routes = BTreeSet::from(["GET /{bucket}".to_owned()]);
    for (path, item) in document["paths"].as_object().unwrap() {
        routes.extend(
            item.as_object()
                .unwrap()
                .keys()
                .map(|method| format!("{} {path}", method.to_uppercase())),
        );
    }
    let rows: BTreeSet<_> = NODE_ROUTES
        .iter()
        .chain(TARGET_ROUTES)
        .map(|(route, ..)| (*route).to_owned())
        .collect();
    assert_eq!(
        routes.symmetric_difference(&rows).collect::<Vec<_>>(),
        [""; 0]
    );
}

#[test]
fn every_route_admits_exactly_the_clients_in_its_row() {
    let matrix = Matrix::new();
    let mut wrong = Vec::new();
    let creator = matrix
        .clients
        .iter()
        .find(|client| client.name == "read:app")
        .unwrap();
    let link = share(&matrix.node, &creator.key, "bucket=app&key=in/a.txt");
    for &(route, path, admits) in NODE_ROUTES {
        let (method, path) = request_of(route, path);
        let path = path
            .replace("{id}", GUID)
            .replace("{token}", link.split_once("?share=").unwrap().1);
        wrong.extend(matrix.check(method, &path, admits, &PRIVATE));
    }
    // The node answers HEAD wherever it answers GET, although OpenAPI does not say so.
    wrong.extend(matrix.check("HEAD", "/-/status", AdminsAnd("read"), &PRIVATE));
    wrong.extend(matrix.check("OPTIONS", "/-/status", Anybody, &PRIVATE));
    // Only nodes may call the peer routes. They authenticate with their TLS keys.
    for name in Kind::ALL.iter().map(|kind| kind.name()).chain([
        "block",
        "blocks",
        "trash",
        "reading",
        "inventory",
        "unverified",
        "stripes",
        "witness",
        "echo",
        "greeting",
    ]) {
        let statuses = ["", ROOT].map(|key| {
            matrix
                .node
                .ask(key, "POST", &format!("/gossip/{name}"))
                .status
        });
        assert_eq!(statuses, [403; 2], "/gossip/{name}");
        // Relays, metrics and this status all use one list of the routes.
        let wrong_method = matrix.node.ask(ROOT, "GET", &format!("/gossip/{name}"));
        assert_eq!(wrong_method.status, 405, "/gossip/{name}");
    }
    for target in &TARGETS {
        let guid = target.store(&matrix.node);
        let (bucket, folder) = target.place.unwrap_or_default();
        for &(route, path, admits) in TARGET_ROUTES {
            let (method, path) = request_of(route, path);
            if target.place.is_some() || !path.contains("{bucket}") {
                let path = path
                    .replace("{key}", "{folder}{name}")
                    .replace("{folder}", folder)
                    .replace("{name}", "a.txt");
                wrong.extend(matrix.check(
                    method,
                    &path.replace("{bucket}", bucket).replace("{id}", &guid),
                    admits,
                    target,
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
