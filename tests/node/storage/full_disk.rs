//! Tests that a node with a full disk grants no access that has been taken away.

use gossip_cdn_cluster::{Node, ROOT, eventually};

use crate::access::sessions::begin as begin_session;
use crate::access::shared_links::share_blob;
use crate::commands::cli::{Going, at, command};
use crate::sites::folder::{Folder, admin, visit};
use crate::virtual_time;

const NO_ROOM: [&str; 2] = ["--reserve", "500TiB"];

fn three_voters() -> [Node; 3] {
    let first = Node::locked();
    let second = first.add_member(&[]);
    let third = first.add_member(&[]);
    eventually("all nodes vote", || {
        [&first, &second, &third]
            .iter()
            .all(|node| node.voters().len() == 3)
    });
    [first, second, third]
}

fn restart(node: &mut Node, flags: &[&str]) {
    node.server.kill();
    node.restart_with(flags);
}

#[test]
fn a_full_node_refuses_what_has_become_private_and_serves_what_is_still_public() {
    let _world = virtual_time();
    let [node, _other, mut full] = three_voters();
    for path in ["/web/a", "/open/a", "/open/b"] {
        node.write(path, b"bytes");
    }
    for bucket in ["web", "open"] {
        admin(&node, &["bucket", "public", bucket, "--list"]).expect(0);
    }
    let blob = node
        .write("/loose?public=true", b"bytes")
        .header("location")
        .replace(&node.url(""), "");
    let by_id = format!("/blobs/{}", node.read("/web/a").header("blob"));
    let closing = ["/web/a", "/web/", "/web/?zip", &by_id, "/open/b", &blob];
    let serves_all = |node: &Node| closing.iter().all(|path| node.get(path).status == 200);
    eventually("the node has everything", || serves_all(&full));
    restart(&mut full, &NO_ROOM);
    eventually("the full node serves everything", || serves_all(&full));

    admin(&node, &["bucket", "quota", "open", "--objects", "100"]).expect(0);
    admin(&node, &["bucket", "private", "web"]).expect(0);
    assert_eq!(
        node.write(&format!("{blob}?public=false"), b"bytes").status,
        200
    );
    let private = [("x-amz-user-agent", "test"), ("x-amz-acl", "private")];
    assert_eq!(
        node.ask_with(ROOT, "PUT", "/open/b?acl", &private, Some(b""))
            .status,
        200
    );
    let refuses_all = |node: &Node| {
        closing
            .iter()
            .all(|path| [401, 503].contains(&node.get(path).status))
    };
    eventually("the full node refuses strangers", || refuses_all(&full));
    assert_eq!(full.get("/open/a").status, 200);

    restart(&mut full, &NO_ROOM);
    eventually("it serves the public file after a restart", || {
        let is_served = full.get("/open/a").status == 200;
        assert!(refuses_all(&full));
        is_served
    });
    admin(&node, &["bucket", "public", "web", "--list"]).expect(0);
    eventually("it serves what is public again", || {
        full.get("/web/a").status == 200
    });
}

#[test]
fn a_full_node_does_not_serve_a_site_without_its_new_password() {
    let _world = virtual_time();
    let [node, _other, mut full] = three_voters();
    let folder = Folder::with(&[("index.html", "page")]);
    folder.publish(&node, &[]).expect(0);
    restart(&mut full, &NO_ROOM);
    eventually("the full node serves the site", || {
        visit(&full, "/").status == 200
    });
    folder.write("_headers", "/*\n  Basic-Auth: team:secret");
    // The command waits for the full node in vain, so the test does not wait for the command.
    let _publishing = Going::start(command(at(&node), &["publish", folder.path(), "site"]));
    eventually("the full node refuses visitors", || {
        visit(&full, "/").status == 503
    });
}

#[test]
fn a_member_whose_store_has_failed_accepts_no_credential_that_may_be_revoked() {
    let _world = virtual_time();
    let [node, _other, failing] = three_voters();
    let key = node.issue(&["read"]);
    let monitoring = node.issue(&["metrics"]);
    let blob = node.upload("secret.txt", b"secret");
    let link = share_blob(&node, ROOT, &blob);
    let session = begin_session(&failing, &failing.admin_key());
    let statuses = || {
        let answers = [
            failing.ask(&key, "GET", &blob),
            failing.ask(&key, "GET", "/-/whoami"),
            failing.ask(&session, "GET", &blob),
            failing.get(&link),
        ];
        answers.map(|answer| answer.status)
    };
    eventually("the credentials work", || statuses() == [200; 4]);

    failing.machine().fail_writes(&failing.data);
    node.upload("next.txt", b"its store fails on this");
    eventually("the node refuses them all", || statuses() == [503; 4]);
    let (id, _) = key.split_once(':').unwrap();
    let revocation = node.ask(ROOT, "DELETE", &format!("/-/keys/{id}"));
    assert_eq!(revocation.status, 204);
    assert_eq!(statuses(), [503; 4]);
    assert_eq!(failing.read(&blob).body, b"secret");
    let metrics = failing.ask(&monitoring, "GET", "/metrics");
    assert_eq!(metrics.status, 200);

    failing.machine().repair_disks();
    eventually("only the revoked key is refused", || {
        statuses() == [401, 401, 200, 200]
    });
}
