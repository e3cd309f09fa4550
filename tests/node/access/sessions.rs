//! Tests sessions: the short-lived keys that the console stores in place of a secret.

use gossip_cdn_cluster::{Answer, Events, Node, ROOT, eventually, root_key_variables};

use crate::access::shared_links::share;
use crate::sites::folder::admin;
use crate::virtual_time;

fn key_in(answer: &Answer) -> String {
    assert_eq!(answer.status, 201, "{}", answer.text());
    let session = answer.json();
    format!(
        "{}:{}",
        session["id"].as_str().unwrap(),
        session["secret"].as_str().unwrap()
    )
}

pub(crate) fn begin(node: &Node, key: &str) -> String {
    key_in(&node.ask(key, "POST", "/-/sessions"))
}

fn works(node: &Node, key: &str) -> bool {
    node.ask(key, "GET", "/-/whoami").status == 200
}

#[test]
fn a_session_has_the_rights_of_its_key_but_cannot_renew_itself_or_take_the_network_secret() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    for key in [ROOT.to_owned(), node.admin_key(), node.issue(&["read:app"])] {
        let session = begin(&node, &key);
        assert!(!session.contains(key.split_once(':').unwrap().1));
        assert_eq!(
            node.ask(&session, "GET", "/-/whoami").json(),
            node.ask(&key, "GET", "/-/whoami").json()
        );
        assert_eq!(
            node.ask(&session, "GET", "/app/a?x-id=GetObject").text(),
            "a"
        );
        for path in [
            "/-/sessions",
            "/-/secret",
            "/-/backup",
            "/-/backup/signature",
            "/-/invitations",
            "/-/invitations?owner=ada",
        ] {
            node.ask(&session, "POST", path).problem(403);
        }
    }
    node.ask(ROOT, "POST", "/-/sessions?seconds=604801")
        .problem(400);
    let limited = begin(&node, &node.issue(&["read:app"]));
    node.ask(&limited, "PUT", "/app/a").problem(403);
    let (id, secret) = limited.split_once(':').unwrap();
    for forged in [
        id.replacen("session/", "session/9", 1),
        format!("{}/root", id.rsplit_once('/').unwrap().0),
    ] {
        node.ask(&format!("{forged}:{secret}"), "GET", "/-/whoami")
            .problem(401);
    }
}

#[test]
fn a_session_ends_on_all_nodes_by_time_by_signing_out_or_with_its_key() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let member = node.add_member(&[]);
    node.write("/app/a", b"a");
    let key = node.issue(&["read"]);
    let brief = key_in(&node.ask(&key, "POST", "/-/sessions?seconds=1"));
    let [signed_out, kept] = [(); 2].map(|()| begin(&node, &key));
    assert!(works(&member, &signed_out));
    let link = share(&node, &signed_out, "bucket=app&key=a");
    assert_eq!(node.ask(&signed_out, "DELETE", "/-/sessions").status, 204);
    eventually("both have ended", || {
        !works(&member, &signed_out) && !works(&member, &brief)
    });
    assert!(works(&member, &kept));
    assert_eq!(
        member.get(&link).text(),
        "a",
        "a link belongs to the key, and not to the session"
    );
    node.revoke(&key);
    eventually("it has ended with its key", || !works(&member, &kept));

    let of_root = begin(&node, ROOT);
    node.server.kill();
    node.restart_with_variables(root_key_variables("root:another-long-secret"));
    assert!(!works(&node, &of_root));
}

#[test]
fn a_stream_ends_with_its_session() {
    let _world = virtual_time();
    let node = Node::locked();
    for key in [ROOT.to_owned(), node.admin_key(), node.issue(&["read"])] {
        let session = begin(&node, &key);
        let mut events = Events::open_as(&node.server, &session, "/-/events");
        node.upload("a.txt", b"before");
        events.next("record");
        assert_eq!(node.ask(&session, "DELETE", "/-/sessions").status, 204);
        let blob = node.upload("a.txt", b"after");
        let rest = events.end();
        assert!(
            rest.contains("expired or was revoked")
                && !rest.contains(blob.trim_start_matches("/blobs/")),
            "{rest}"
        );
    }
}

#[test]
fn a_stream_without_events_ends_with_its_session_too() {
    let _world = virtual_time();
    let node = Node::locked();
    let session = begin(&node, ROOT);
    let messages = Events::open_as(&node.server, &session, "/-/messages/stream");
    assert_eq!(node.ask(&session, "DELETE", "/-/sessions").status, 204);
    assert!(messages.end().contains("expired or was revoked"));
}

#[test]
fn a_session_ends_when_a_site_takes_the_name_at_which_it_began() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let exposed = key_in(&node.ask_with(
        ROOT,
        "POST",
        "/-/sessions",
        &[("host", "Files.example.org.:8443")],
        Some(b""),
    ));
    let other = begin(&node, ROOT);
    node.write("/blog/a", b"a");
    admin(&node, &["host", "rm", "files.example.org"]).expect(0);
    assert!(works(&node, &exposed));
    assert_eq!(
        node.as_admin("PATCH", "/-/sites/blog?domain=*.example.org")
            .status,
        200
    );
    assert!(!works(&node, &exposed) && works(&node, &other));
    assert_eq!(
        node.as_admin("PATCH", "/-/sites/blog?remove_domain=*.example.org")
            .status,
        200
    );
    assert!(
        !works(&node, &exposed),
        "removing the site does not bring back what its scripts have read"
    );
    node.server.terminate();
    node.restart();
    assert!(
        !works(&node, &exposed) && works(&node, &other),
        "and neither does a restart"
    );
    admin(&node, &["host", "add", "files.example.org"]).expect(0);
    assert!(!works(&node, &exposed), "or declaring the name");
    let later = key_in(&node.ask_with(
        ROOT,
        "POST",
        "/-/sessions",
        &[("host", "files.example.org")],
        Some(b""),
    ));
    assert!(works(&node.serving("www.example.org", "www"), &later));
}

#[test]
fn a_session_ends_when_an_origin_takes_the_name_at_which_it_began() {
    let _world = virtual_time();
    let node = Node::locked();
    let exposed = key_in(&node.ask_with(
        ROOT,
        "POST",
        "/-/sessions",
        &[("host", "files.example.org")],
        Some(b""),
    ));
    let other = begin(&node, ROOT);
    admin(&node, &["host", "rm", "files.example.org"]).expect(0);
    let node = node.caching("files.example.org", "http://127.0.0.1:9");
    assert!(!works(&node, &exposed) && works(&node, &other));
}

#[test]
fn each_given_key_has_its_own_limit_of_sign_outs() {
    let _world = virtual_time();
    let node = Node::locked();
    let [ann, bob] = ["ann", "bob"].map(|id| {
        let secret = format!("the-secret-of-{id}");
        node.issue_with(&serde_json::json!({"id": id, "secret": secret, "may": ["read"]}));
        format!("{id}:{secret}")
    });
    let sign_out = |key| node.ask(&begin(&node, key), "DELETE", "/-/sessions").status;
    assert!((0..1000).any(|_| sign_out(&ann) == 409));
    assert_eq!(sign_out(&bob), 204);
}
