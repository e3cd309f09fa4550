//! Tests issued access keys: how they spread, what limits them, and what ends them.

mod new_secret;

use std::process::Command;

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Events, Node, eventually, key_id, node_command, send};
use gossip_cdn_protocol::model::admission::{Credentials, Enrolment};
use gossip_cdn_protocol::wire::VERSION;
use gossip_cdn_protocol::{Member, MemberState, NodeId};
use gossip_cdn_world::thread;
use serde_json::{Value, json};

use crate::access::closed::{failure, join, run};
use crate::access::shared_links::share_blob;
use crate::virtual_time;

const WRONG_KEY: &str = "key id or the secret is wrong";

/// A closed network whose nodes have met.
pub(crate) fn network<const N: usize>() -> [Node; N] {
    let mut nodes = vec![Node::start(&["--closed"])];
    while nodes.len() < N {
        nodes.push(nodes[0].add_member(&[]));
    }
    eventually("all have met", || {
        nodes.iter().all(|node| node.status()["live_members"] == N)
    });
    nodes.try_into().ok().unwrap()
}

/// What curl prints.
fn curl(arguments: &[&str]) -> String {
    let output = Command::new("curl")
        .arg("-sS")
        .args(arguments)
        .output()
        .unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn curl_a_program_and_the_command_line_use_a_fresh_key_at_once_at_another_node() {
    let [mut issuer, node] = network();
    let fresh = || issuer.issue(&["read,write"]);
    for _ in 0..10 {
        assert_eq!(node.ask(&fresh(), "GET", "/blobs").status, 200);
    }
    assert!(
        curl(&[
            "--oauth2-bearer",
            &fresh(),
            "-d",
            "hello",
            &node.url("/blobs")
        ])
        .starts_with("http")
    );
    let answer = curl(&["-u", &fresh(), "-d", "hello", &node.url("/blobs")]);
    let link = answer.split_once('?').unwrap().0;
    let key = fresh();
    let get = |at: &Node| {
        node_command()
            .args(["get", link, "--node", &at.server.url])
            .env("GOSSIP_CDN_KEY", &key)
            .output()
            .unwrap()
    };
    assert_eq!(get(&node).stdout, b"hello");
    let refused = get(&issuer);
    assert!(
        !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("is locked"),
        "the host of a link gets no key"
    );
    issuer.server.kill();
    assert_eq!(
        get(&node).stdout,
        b"hello",
        "the key does not depend on its issuer"
    );
}

#[test]
fn an_expired_a_revoked_and_a_wrong_key_each_get_their_own_sentence() {
    let _world = virtual_time();
    let [node] = network();
    let [other] = network();
    let short = node.issue_with(&json!({"may": ["read", "write"], "seconds": 1}));
    let revoked = node.issue_with(&json!({"may": ["write"], "name": "laptop"}));
    let said = |key: &str| node.ask(key, "PUT", "/a.txt").problem(401);
    assert_eq!(node.ask(&revoked, "PUT", "/a.txt").status, 201);
    assert!(said(&format!("{revoked}x")).contains(WRONG_KEY));
    assert!(run(&node, &["key", "ls"]).contains("laptop"));
    run(&node, &["key", "revoke", key_id(&revoked)]);
    assert!(said(&revoked).contains("was revoked"));
    assert!(said(&other.issue(&["write"])).contains("for this network"));
    eventually("it expires", || {
        node.ask(&short, "GET", "/blobs").status == 401
    });
    assert!(said(&short).contains("expired at 2"));
    let list = run(&node, &["key", "ls"]);
    assert!(
        list.contains("expired") && !list.contains("laptop"),
        "{list}"
    );
    node.as_admin("DELETE", "/-/keys/GCDN0123456789ABCDEF")
        .problem(404);
}

#[test]
fn a_revocation_reaches_a_node_that_was_away_and_stays_there() {
    let _world = virtual_time();
    let [mut first, mut away] = network();
    let key = first.issue(&["read"]);
    assert_eq!(away.ask(&key, "GET", "/blobs").status, 200);
    away.server.terminate();
    first.revoke(&key);
    first.server.kill();
    first.restart();
    away.restart();
    eventually("it hears of it", || {
        away.ask(&key, "GET", "/blobs").status == 401
    });
    away.server.terminate();
    first.server.kill();
    away.restart();
    assert!(
        away.ask(&key, "GET", "/blobs")
            .problem(401)
            .contains("revoked")
    );
}

#[test]
fn a_newcomer_that_has_not_had_the_ledger_yet_calls_no_key_wrong() {
    let _world = virtual_time();
    let founder = Node::locked();
    let key = founder.issue(&["read"]);
    let invitation = founder.invitation();
    founder.server.signal("STOP");
    let newcomer = Node::start(&["--join", &invitation]);
    assert!(
        newcomer
            .ask(&key, "GET", "/blobs")
            .problem(503)
            .contains("does not know all keys")
    );
    founder.server.signal("CONT");
    eventually("the key is accepted", || {
        let status = newcomer.ask(&key, "GET", "/blobs").status;
        assert!(matches!(status, 200 | 503), "{status}");
        status == 200
    });
}

#[test]
fn a_stream_ends_with_its_key() {
    let _world = virtual_time();
    let [node] = network();
    let key = node.issue(&["read"]);
    let [mut events, mut messages] =
        ["/-/events", "/-/messages/stream"].map(|path| Events::open_as(&node.server, &key, path));
    let happen = |text: &str| {
        (
            node.upload("a.txt", text.as_bytes()),
            run(&node, &["say", text, "--wait"]),
        )
    };
    happen("before");
    events.next("record");
    messages.next("message");
    node.revoke(&key);
    let (blob, _) = happen("news");
    for rest in [events.end(), messages.end()] {
        assert!(
            rest.contains("expired or was revoked")
                && !rest.contains("news")
                && !rest.contains(blob.trim_start_matches("/blobs/")),
            "{rest}"
        );
    }
}

#[test]
fn a_key_uploads_as_many_bytes_as_it_says_in_any_form_and_at_all_nodes_together() {
    let [mut first, second] = network();
    let key = first.issue_with(&json!({"may": ["write"], "bytes": 3000}));
    let form = |node: &Node| {
        curl(&[
            "--oauth2-bearer",
            &key,
            "-F",
            "file=0123456789;filename=a.txt",
            &node.url("/blobs"),
        ])
    };
    assert!(form(&first).starts_with("http"));
    assert_eq!(first.ask(&key, "POST", "/-/messages").status, 202);
    let statuses = thread::scope(|scope| {
        [(); 8]
            .map(|()| scope.spawn(|| first.ask(&key, "PUT", "/a.txt").status))
            .map(|upload| upload.join().unwrap())
    });
    assert_eq!(
        statuses.iter().filter(|status| **status == 201).count(),
        3,
        "{statuses:?}"
    );
    let used = first.read("/-/keys").json()["keys"][0]["used"]
        .as_u64()
        .unwrap();
    assert!((5 * (512 + 10)..3000).contains(&used), "{used}");
    first.server.kill();
    first.restart();
    eventually("the other node knows", || {
        second.read("/-/keys").json()["keys"][0]["used"] == used
    });
    let chunked = curl(&[
        "--oauth2-bearer",
        &key,
        "-H",
        "Transfer-Encoding: chunked",
        "-d",
        "123456",
        &second.url("/blobs"),
    ]);
    for said in [
        first.ask(&key, "PUT", "/a.txt").problem(403),
        second.ask(&key, "POST", "/-/messages").problem(403),
        form(&second),
        chunked,
    ] {
        assert!(
            said.contains(&format!("remaining quota of {} bytes", 3000 - used)),
            "{said}"
        );
    }
    assert_eq!(first.status()["blobs"], 4);
}

#[test]
fn an_expulsion_ends_all_issued_keys_and_the_links_that_the_expelled_node_has_signed() {
    let [founder, kept, out] = network();
    let upload = |key: &str| curl(&["-u", key, "-d", "hello", &kept.url("/blobs")]);
    let keys = [&founder, &out].map(|node| node.issue(&["write"]));
    eventually("another node takes the keys", || {
        keys.iter().all(|key| upload(key).starts_with("http"))
    });
    assert!(
        !kept
            .read("/-/keys")
            .text()
            .contains(keys[0].split_once(':').unwrap().1)
    );
    let blob = kept.upload("a.txt", b"a");
    let [of_founder, of_out] =
        [&founder, &out].map(|node| share_blob(node, &node.admin_key(), &blob));
    assert_eq!(kept.get(&of_out).text(), "a");
    run(&founder, &["expel", out.id(), "--yes"]);
    eventually("the keys have ended", || {
        keys.iter()
            .all(|key| upload(key).contains("knew its secret was expelled"))
    });
    assert!(kept.get(&of_out).problem(403).contains("revoked"));
    assert_eq!(kept.get(&of_founder).text(), "a");
    let new = founder.issue(&["write"]);
    eventually("a new key works", || upload(&new).starts_with("http"));
    kept.revoke(&new);
    assert!(upload(&new).contains("revoked"));
}

#[test]
fn a_key_by_plain_http_from_a_public_address_needs_a_flag() {
    let _world = virtual_time();
    let [mut node] = network();
    let key = node.issue(&["read"]);
    let list = |node: &Node, way| node.ask_with(&key, "GET", "/blobs", &[("forwarded", way)], None);
    assert_eq!(list(&node, "for=203.0.113.7;proto=https").status, 200);
    assert!(!run(&node, &["doctor"]).contains("plain HTTP"));
    assert_eq!(list(&node, "for=10.0.0.7;proto=http").status, 200);
    assert!(run(&node, &["doctor"]).contains("plain HTTP"));
    assert!(
        list(&node, "for=203.0.113.7;proto=http")
            .problem(403)
            .contains("--plain-keys")
    );
    node.server.kill();
    node.restart_with(&["--plain-keys"]);
    assert_eq!(list(&node, "for=203.0.113.7;proto=http").status, 200);
}

#[test]
fn an_open_node_says_that_it_has_neither_keys_nor_shared_links() {
    let _world = virtual_time();
    let node = Node::alone();
    let link = node.url(&node.upload("a.txt", b"a"));
    for command in [
        &["key", "create"][..],
        &["key", "ls"],
        &["key", "revoke", "GCDN0123456789ABCDEF"],
        &["share", &link],
    ] {
        assert!(
            failure(&node, command).contains("This node is open"),
            "{command:?}"
        );
    }
}

#[test]
fn nothing_of_one_owner_holds_at_the_node_of_another() {
    let _world = virtual_time();
    let [founder] = network();
    let guest = join(&run(&founder, &["invite", "--owner", "ada"]));
    eventually("they have met", || {
        [&founder, &guest]
            .iter()
            .all(|node| node.status()["live_members"] == 2)
    });
    let key = founder.issue(&["read"]);
    for (issuer, other) in [(&founder, &guest), (&guest, &founder)] {
        for key in [issuer.issue(&["admin"]), issuer.admin_key()] {
            assert_eq!(issuer.ask(&key, "GET", "/blobs").status, 200);
            assert!(
                other
                    .ask(&key, "GET", "/blobs")
                    .problem(401)
                    .contains(WRONG_KEY)
            );
        }
        let link = share_blob(issuer, &issuer.admin_key(), &issuer.upload("a.txt", b"a"));
        assert!(other.get(&link).problem(403).contains("another server"));
    }
    run(&founder, &["expel", "ada", "--yes"]);
    assert!(
        founder.ask(&key, "GET", "/blobs").text().contains("a.txt"),
        "the guest never knew the secret"
    );
}

/// The credentials of a node that the test plays, with an invitation of these flags.
pub(super) fn invited(node: &Node, flags: &[&str], seed: u8) -> Credentials {
    let invitation = super::closed::invitation_in(&run(node, &[&["invite"], flags].concat()))
        .parse()
        .unwrap();
    let key = [seed; 32].into();
    Credentials {
        node: Enrolment::Invited(invitation)
            .node_credentials(&key)
            .unwrap(),
        key,
        name: None,
    }
}

/// Shows the claim of a played node. Returns the base URL by which it calls.
pub(super) fn enter(node: &Node, credentials: &Credentials) -> String {
    let key = credentials.node.first;
    let address = "http://127.0.0.1:9".to_owned();
    let claim = Member {
        id: NodeId::from_public_key(&key.0),
        address,
        incarnation: 1,
        state: MemberState::Alive,
        key,
        proof: None,
    };
    let base = Voice::new(credentials.key.to_bytes()).to(node);
    call(
        &base,
        "members",
        &json!({"members": [credentials.sign_claim(claim)], "full": true}),
    );
    base
}

fn call(base: &str, kind: &str, body: &Value) -> Value {
    let message = json!({"v": VERSION, "c": "gossip-cdn", "i": 1, "b": body}).to_string();
    let answer = send(
        "POST",
        &format!("{base}/gossip/{kind}"),
        &[("content-type", "application/json")],
        Some(message.as_bytes()),
    );
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["b"].take()
}

#[test]
fn the_node_of_another_owner_reads_the_status_and_neither_reads_nor_changes_the_ledger() {
    let _world = virtual_time();
    let [node] = network();
    let own = enter(&node, &invited(&node, &[], 1));
    let guest = enter(&node, &invited(&node, &["--owner", "ada"], 2));
    let has_fingerprint = |base| {
        call(base, "exchange", &json!({"r": node.root(), "m": 0}))
            .get("g")
            .is_some()
    };
    assert!(has_fingerprint(&own), "the ledger has the data key");
    let key = node.issue(&["read"]);
    assert!(has_fingerprint(&own) && !has_fingerprint(&guest));
    let nothing = json!({"ledger": {"keys": {}, "revoked": {}}});
    let until =
        call(&own, "grants", &nothing)["ledger"]["keys"][key_id(&key)]["key"]["until"].take();
    let revocation = json!({"ledger": {"keys": {}, "revoked": {key_id(&key): until}}});
    assert!(
        call(&guest, "grants", &nothing) == nothing
            && call(&guest, "grants", &revocation) == nothing
    );
    assert_eq!(node.ask(&key, "GET", "/blobs").status, 200);
    let status = |path| send("GET", &format!("{guest}{path}"), &[], None).status;
    assert_eq!(
        ["/-/status", "/blobs", "/-/members", "/-/keys"].map(status),
        [200, 401, 401, 401]
    );
    call(&own, "grants", &revocation);
    assert!(
        node.ask(&key, "GET", "/blobs")
            .problem(401)
            .contains("revoked"),
        "the same message from an own node has an effect"
    );
}

#[test]
fn a_node_that_replaces_its_tls_key_keeps_its_issued_keys_and_links() {
    let _world = virtual_time();
    let [mut node] = network();
    let before = node.issue(&["read"]);
    let blob = node.upload("a.txt", b"a");
    let link = share_blob(&node, &before, &blob);
    node.server.kill();
    node.restart_with(&["--new-key"]);
    let status = |key: &str| node.ask(key, "GET", "/blobs").status;
    assert_eq!([status(&before), status(&node.issue(&["read"]))], [200; 2]);
    assert_eq!(
        [link, share_blob(&node, &before, &blob)].map(|link| node.get(&link).status),
        [200; 2]
    );
}

#[test]
fn a_key_for_one_bucket_sees_no_other_in_lists_and_events() {
    let _world = virtual_time();
    let [node] = network();
    for bucket in ["app", "app-2", "other"] {
        node.write(&format!("/{bucket}/old"), b"x");
    }
    let names = |may: &[&str]| {
        let list = node.ask(&node.issue(may), "GET", "/-/buckets").json();
        list["buckets"]
            .as_array()
            .unwrap()
            .iter()
            .map(|bucket| bucket["name"].as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let scopes = [
        &["read:app"][..],
        &["write:app/in/", "read:other"],
        &["read:unknown"],
        &["metrics"],
        &["read"],
    ];
    assert_eq!(
        scopes.map(names),
        ["app", "app other", "", "", "app app-2 other"]
    );

    let mut events = Events::open_as(&node.server, &node.issue(&["read:app/in/"]), "/-/events");
    node.as_admin("PATCH", "/-/buckets/other?public=true");
    node.upload("loose.txt", b"x");
    for hidden in ["/other/in/a", "/app-2/in/a", "/app/out/a", "/app/inside"] {
        assert_eq!(node.write(hidden, b"x").status, 201);
    }
    node.write("/app/in/a", b"x");
    assert_eq!(events.next("record").1["id"], node.guid_of("/app/in/a"));
}

#[test]
fn a_failed_precondition_does_not_tell_a_write_only_key_the_hash() {
    let _world = virtual_time();
    let [node] = network();
    let stored = node.write("/app/a", b"secret");
    let hash = stored.header("etag").trim_matches('"');
    for path in [
        "/app/a".to_owned(),
        format!("/blobs/{}", node.guid_of("/app/a")),
    ] {
        for (method, body) in [("PUT", Some(&b"x"[..])), ("DELETE", None)] {
            let refused = |may| {
                node.ask_with(
                    &node.issue(&[may]),
                    method,
                    &path,
                    &[("if-match", "\"other\"")],
                    body,
                )
            };
            let blind = refused("write,delete");
            let reader = refused("read,write,delete");
            assert_eq!((blind.status, reader.status), (412, 412), "{method} {path}");
            assert!(
                !format!("{:?} {}", blind.headers, blind.text()).contains(hash),
                "{method} {path}: {blind:?}"
            );
            assert!(
                reader.header("etag").contains(hash),
                "{method} {path}: {reader:?}"
            );
        }
    }
}

#[test]
fn restoring_a_version_by_its_guid_needs_the_read_and_write_rights_on_the_object() {
    let _world = virtual_time();
    let [node] = network();
    let version = node.write("/app/in/a", b"a").header("version").to_owned();
    let path = format!(
        "/blobs/{}?from_version={version}",
        node.guid_of("/app/in/a")
    );
    let restore = |may| {
        node.ask_with(&node.issue(&[may]), "PUT", &path, &[], Some(b""))
            .status
    };
    for too_little in [
        "read,delete",
        "write",
        "read,create",
        "read,write:other",
        "read,write:app/out/",
    ] {
        assert_eq!(restore(too_little), 403, "{too_little}");
    }
    assert_eq!(restore("read,write:app/in/"), 200);
}

#[test]
fn a_key_that_a_browser_adds_by_itself_changes_nothing_from_another_origin() {
    let [node] = network();
    let key = node.issue(&["admin"]);
    let blob = node.upload("a.txt", b"a");
    let before = (node.root(), node.read("/-/keys").text());
    let share = format!("/-/shares?blob={}", blob.trim_start_matches("/blobs/"));
    let status = |method, path: &str, origin: &str| {
        let request = [
            "-u",
            &key,
            "-X",
            method,
            "-H",
            "Content-Type: application/json",
            "-d",
            r#"{"may": ["admin"]}"#,
            &node.url(path),
        ];
        curl(
            &[
                &[
                    "-o",
                    "/dev/null",
                    "-w",
                    "%{http_code}",
                    "-H",
                    &format!("Origin: {origin}"),
                ][..],
                &request,
            ]
            .concat(),
        )
    };
    for (method, path) in [
        ("POST", "/blobs"),
        ("PUT", "/app/a"),
        ("DELETE", &blob),
        ("POST", "/-/keys"),
        ("POST", &share),
    ] {
        for origin in ["http://evil.example", "null"] {
            assert_eq!(
                status(method, path, origin),
                "403",
                "{method} {path} from {origin}"
            );
        }
    }
    assert_eq!((node.root(), node.read("/-/keys").text()), before);
    assert_eq!(status("POST", "/-/keys", &node.server.url), "201");
}

#[test]
fn a_given_secret_that_was_revoked_or_replaced_never_works_again() {
    let _world = virtual_time();
    let node = Node::locked();
    let send = |method: &str, path: &str, body: Value| {
        node.ask_with(
            &node.admin_key(),
            method,
            path,
            &[("content-type", "application/json")],
            Some(body.to_string().as_bytes()),
        )
    };
    let apply = |id: &str, secret: &str, may: &str| {
        send(
            "PUT",
            "/-/setup",
            json!({"buckets": {id: {}}, "keys": {id: {"secret": secret, "may": [may]}}}),
        )
    };
    assert_eq!(apply("shop", "the-revoked-one", "read").status, 200);
    node.revoke("shop:the-revoked-one");
    for (secret, may) in [
        ("the-replaced-one", "read"),
        ("the-present-one", "read"),
        ("the-present-one", "write"),
    ] {
        assert_eq!(apply("shop", secret, may).status, 200, "{secret} {may}");
    }
    node.revoke(
        &node.issue_with(&json!({"id": "given", "secret": "the-given-one", "may": ["read"]})),
    );

    for secret in ["the-revoked-one", "the-replaced-one", "the-given-one"] {
        for id in ["shop", "given", "other"] {
            assert!(
                apply(id, secret, "read")
                    .problem(400)
                    .contains("was revoked"),
                "{id} {secret}"
            );
            send(
                "POST",
                "/-/keys",
                json!({"id": id, "secret": secret, "may": ["read"]}),
            )
            .problem(409);
        }
        node.ask(&format!("shop:{secret}"), "GET", "/-/whoami")
            .problem(401);
    }
    assert_eq!(
        node.ask("shop:the-present-one", "GET", "/-/whoami").status,
        200
    );
    assert_eq!(
        node.read("/-/buckets/other").status,
        404,
        "a refused file changes nothing"
    );
}
