//! Tests that popular responses are prepared, and that none outlives what its node has learned.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_cluster::{Answer, Network, Node, ROOT, eventually, noise};
use gossip_cdn_world::thread::sleep;
use serde_json::json;

use super::origin::{FRESH, NAME, Origin, get, get_with, how, node_with, purge};
use crate::access::pools::metric;
use crate::sites::folder::{Folder, admin, visit};
use crate::virtual_time;

/// Repeats a request, and returns its last response if that was a prepared one.
fn repeat(node: &Node, send: impl Fn() -> Answer) -> Option<Answer> {
    for _ in 0..4 {
        assert_eq!(send().status, 200);
    }
    let before = metric(node, "prepared_responses_total");
    let answer = send();
    (metric(node, "prepared_responses_total") > before).then_some(answer)
}

/// Repeats a request until its response is prepared, and returns that.
fn prepare(node: &Node, send: impl Fn() -> Answer) -> Answer {
    let mut prepared = None;
    eventually("the response is prepared", || {
        prepared = repeat(node, &send);
        prepared.is_some()
    });
    prepared.unwrap()
}

/// The headers of a response, without those that differ for each request.
fn lasting_headers(answer: &Answer) -> BTreeMap<String, String> {
    let changing = ["age", "date", "server-timing", "x-request-id"];
    let headers = answer.headers.iter();
    headers
        .filter(|(name, _)| !changing.contains(&name.as_str()))
        .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
        .collect()
}

fn change_bucket(node: &Node, query: &str) {
    let answer = node.as_admin("PATCH", &format!("/-/buckets/{query}"));
    assert_eq!(answer.status, 200, "{}", answer.text());
}

#[test]
fn a_blob_is_prepared_until_any_node_replaces_or_deletes_it() {
    let _world = virtual_time();
    let network = Network::voting(2);
    let [writer, reader] = &network.nodes[..] else {
        unreachable!()
    };
    let bytes = noise(4096, 1);
    let guid = &writer.upload("a.bin", &bytes);
    let prepared = prepare(reader, || reader.get(guid));
    let usual = reader.get_with(guid, &[("save-data", "on")]);
    assert!(prepared.body == bytes);
    assert_eq!(lasting_headers(&prepared), lasting_headers(&usual));
    assert_eq!(reader.get_with(guid, &[("range", "bytes=0-1")]).status, 206);

    // A write is answered when the live members serve it.
    assert_eq!(writer.put(guid, b"new").status, 200);
    assert_eq!(reader.get(guid).text(), "new");
    prepare(reader, || reader.get(guid));
    assert_eq!(writer.delete(guid).status, 204);
    reader.get(guid).problem(410);
}

#[test]
fn a_public_object_is_prepared_until_its_bucket_is_private() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    let by_guid = format!("/blobs/{}", node.guid_of("/app/a"));
    assert!(
        repeat(&node, || node.read("/app/a")).is_none(),
        "it has a key"
    );

    change_bucket(&node, "app?public=true");
    for path in ["/app/a", &by_guid] {
        prepare(&node, || node.get(path));
    }
    let downloads = metric(&node, "downloads_total");
    node.get("/app/a");
    assert_eq!(metric(&node, "downloads_total"), downloads + 1);

    change_bucket(&node, "app?public=false");
    assert_eq!(["/app/a", &by_guid].map(|it| node.get(it).status), [401; 2]);
}

#[test]
fn a_read_that_needs_a_barrier_is_not_prepared() {
    let _world = virtual_time();
    let network = Network::voting(3);
    let node = &network.nodes[0];
    eventually("it is written", || node.put("/app/a", b"a").status < 300);
    assert!(repeat(node, || node.get("/app/a")).is_none());
    prepare(node, || node.get("/app/a?stale"));
}

#[test]
fn a_page_is_prepared_until_a_release_a_rollback_or_a_guard() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = Folder::with(&[("index.html", "first")]);
    folder.publish(&node, &[]).expect(0);
    let page = || visit(&node, "/");
    assert_eq!(prepare(&node, page).text(), "first");

    folder.write("index.html", "second");
    folder.publish(&node, &[]).expect(0);
    assert_eq!(page().text(), "second");
    prepare(&node, page);
    admin(&node, &["rollback", "site"]).expect(0);
    assert_eq!(page().text(), "first");

    prepare(&node, page);
    let with_rule = |rule: &str| format!("domains = ['{NAME}']\n[[rules]]\npath = '/*'\n{rule}");
    node.apply_site("site", &with_rule("allow = ['192.0.2.0/24']"));
    page().problem(403);
    for guard in ["allow = ['127.0.0.0/8']", "rate = '100/s'"] {
        node.apply_site("site", &with_rule(guard));
        assert!(repeat(&node, page).is_none(), "{guard}");
    }
}

#[test]
fn a_hit_is_prepared_until_a_purge_a_write_or_the_end_of_its_lifetime() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let node = origin.node();
    let page = || get(&node, "/a");
    let prepared = prepare(&node, page);
    let usual = get_with(&node, "/a", &[("save-data", "on")]);
    assert_eq!(lasting_headers(&prepared), lasting_headers(&usual));
    sleep(Duration::from_secs(5));
    let age = |answer: &Answer| answer.header("age").parse::<u64>().unwrap();
    assert!(age(&page()) >= age(&prepared) + 5);

    version.raise();
    purge(&node, "/a");
    assert_eq!(page().text(), "1");

    prepare(&node, page);
    version.raise();
    node.post_with("/a", &[("host", NAME)], b"a");
    assert_eq!(page().text(), "2");

    sleep(Duration::from_secs(590));
    prepare(&node, page);
    version.raise();
    sleep(Duration::from_secs(10));
    assert_eq!(page().text(), "3");
}

#[test]
fn each_visitor_gets_its_own_variant_and_coding() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.path.as_str() {
        "/text" => wire.respond(
            200,
            &format!("{FRESH}|content-type: text/plain"),
            [b'a'; 9999],
        ),
        _ => wire.respond(
            200,
            &format!("{FRESH}|vary: user-agent"),
            seen.header("user-agent"),
        ),
    });
    let node = node_with(&origin.site());
    let as_agent = |agent| get_with(&node, "/agent", &[("user-agent", agent)]);
    assert!(repeat(&node, || as_agent("one")).is_none());
    assert_eq!(as_agent("two").text(), "two");

    let with_coding = |coding| get_with(&node, "/text", &[("accept-encoding", coding)]);
    let compressed = prepare(&node, || with_coding("br"));
    assert_eq!(compressed.header("content-encoding"), "br");
    assert!(compressed.body.len() < 100 && how(&compressed) == "hit");
    assert_eq!(
        prepare(&node, || with_coding("identity")).body,
        [b'a'; 9999]
    );
}

#[test]
fn a_header_that_a_rule_sets_keeps_its_value() {
    let _world = virtual_time();
    let (origin, _) = Origin::with_versions();
    let cache = node_with(&format!("{}\nresponse_headers.Age = '0'", origin.site()));
    let files = Node::locked();
    let rules = "/*\n  Server-Timing: release\n";
    let folder = Folder::with(&[("index.html", "page"), ("_headers", rules)]);
    folder.publish(&files, &[]).expect(0);

    for _ in 0..6 {
        assert_eq!(get(&cache, "/a").header("age"), "0");
        assert_eq!(visit(&files, "/").header("server-timing"), "release");
        sleep(Duration::from_secs(2));
    }
}

#[test]
fn the_statistics_count_prepared_responses() {
    let _world = virtual_time();
    let (origin, _) = Origin::with_versions();
    let node = origin.behind(Node::locked());
    assert!(repeat(&node, || get(&node, "/a")).is_some());
    eventually("all requests are counted", || {
        let report = node.ask(ROOT, "GET", "/-/traffic/www").json();
        report["totals"]["requests"] == json!(5)
    });
}
