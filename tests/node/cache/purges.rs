//! Tests that a purge reaches every node, and that nothing older is served after it.

use gossip_cdn_cluster::{Node, eventually, send};
use gossip_cdn_world::thread::scope;

use super::origin::{FRESH, NAME, Origin, Step, get, how, purge};
use crate::commands::cli::{at, file, run};
use crate::virtual_time;

const PAGES: [&str; 4] = ["/a", "/a?b", "/news/1", "/news/2"];

/// The version of each page, which all nodes agree on.
fn versions(nodes: &[Node]) -> String {
    let seen = Vec::from_iter(
        nodes
            .iter()
            .map(|node| PAGES.map(|page| get(node, page).text()).concat()),
    );
    assert!(seen.iter().all(|versions| *versions == seen[0]), "{seen:?}");
    seen[0].clone()
}

#[test]
fn a_purge_names_a_url_a_prefix_or_a_group_and_makes_no_record() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let nodes = origin.network();
    let records = || nodes[0].status()["records"].clone();
    let before = records();
    assert_eq!(versions(&nodes), "0000");
    for (node, (path, flags, expected)) in nodes.iter().zip([
        ("/a", vec![], "1000"),
        ("/news/", vec!["--prefix"], "1022"),
        ("", vec!["--group", "news2"], "1023"),
    ]) {
        version.raise();
        let ended = run(
            &node.url(""),
            &[
                &["purge", &format!("https://{NAME}:8443{path}")][..],
                &flags,
            ]
            .concat(),
        )
        .expect(0);
        assert!(ended.text().contains("at 3 of 3 nodes"), "{}", ended.text());
        assert_eq!(versions(&nodes), expected);
    }
    assert_eq!(records(), before);
    for (query, status) in [
        ("/a&prefix=true", 400),
        ("/a&group=b", 400),
        (".other/", 404),
    ] {
        nodes[0]
            .as_admin("POST", &format!("/-/purges?url=http://{NAME}{query}"))
            .problem(status);
    }
}

#[test]
fn a_prefix_without_a_final_slash_is_refused_with_the_command_for_its_folder() {
    let _world = virtual_time();
    let node = Node::locked().caching(NAME, "http://127.0.0.1:9");
    for (path, folder) in [
        ("/news", "/news/"),
        ("/news/a.css", "/news/"),
        ("/news/*", "/news/"),
    ] {
        let route = format!("/-/purges?url=http://{NAME}{path}&prefix=true");
        let refusal = node.as_admin("POST", &route).problem(400);
        let command = format!("`gossip-cdn purge --prefix http://{NAME}{folder}`");
        assert!(refusal.contains(&command), "{refusal}");
    }
}

#[test]
fn a_purge_during_a_fetch_covers_its_response() {
    let _world = virtual_time();
    let (version, shown) = Step::pair();
    let (step, awaited) = Step::pair();
    let origin = Origin::start(move |_, wire| {
        let version = shown.get();
        awaited.wait_for(usize::from(version == 0));
        wire.respond(200, FRESH, version.to_string());
    });
    let nodes = origin.network();
    scope(|scope| {
        let early = scope.spawn(|| get(&nodes[0], "/a").text());
        eventually("the fetch has begun", || origin.count() == 1);
        version.raise();
        assert_eq!(purge(&nodes[1], "/a"), [""; 0]);
        assert!(nodes.iter().all(|node| get(node, "/a").text() == "1"));
        step.raise();
        early.join().unwrap();
    });
    assert!(nodes.iter().all(|node| get(node, "/a").text() == "1"));
}

#[test]
fn a_node_that_was_down_or_hung_learns_of_the_purges_however_many() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let mut nodes = origin.network();
    for (later, expected) in [(0, "1000"), (300, "2")] {
        versions(&nodes);
        nodes[2].server.kill();
        version.raise();
        assert_eq!(purge(&nodes[0], "/a"), [nodes[2].url("")]);
        (0..later).for_each(|number| drop(purge(&nodes[0], &format!("/other/{number}"))));
        nodes[2].restart();
        assert!(
            PAGES
                .map(|page| get(&nodes[2], page).text())
                .concat()
                .starts_with(expected)
        );
        purge(&nodes[2], "/&prefix=true");
    }
    versions(&nodes);
    nodes[2].server.signal("STOP");
    version.raise();
    run(&nodes[0].url(""), &["purge", &format!("http://{NAME}/a")]).expect(6);
    nodes[2].server.signal("CONT");
    eventually("the node catches up", || get(&nodes[2], "/a").text() == "3");
}

#[test]
fn a_purged_response_is_not_served_when_the_origin_fails_even_after_a_restart() {
    let _world = virtual_time();
    let (origin, _) = Origin::with_versions();
    let mut node = origin.node();
    PAGES.iter().for_each(|page| drop(get(&node, page)));
    purge(&node, "/a");
    origin.fail();
    node.server.kill();
    node.restart();
    assert_eq!(
        PAGES.map(|page| get(&node, page).status),
        [502, 200, 200, 200]
    );
}

#[test]
fn only_a_strong_tag_lets_purged_bytes_serve_again_and_an_origin_can_purge_a_group() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.path.as_str() {
        "/edit" => wire.respond(200, "cache-group-invalidation: \"pages\"", ""),
        path => wire.file(
            seen,
            &format!("{FRESH}|cache-groups: \"pages\""),
            if path == "/strong" {
                "\"1\""
            } else {
                "W/\"1\""
            },
            b"text",
        ),
    });
    let node = origin.node();
    let outcomes = || ["/strong", "/weak"].map(|path| how(&get(&node, path)).to_owned());
    outcomes();
    send("POST", &node.url("/edit"), &[("host", NAME)], Some(b"x"));
    assert_eq!(
        [outcomes(), outcomes()],
        [
            ["fwd=stale; fwd-status=304", "fwd=miss; stored"],
            ["hit", "hit"]
        ]
    );
}

#[test]
fn a_304_for_another_version_confirms_nothing() {
    let _world = virtual_time();
    let (version, shown) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let headers = format!("{FRESH}|etag: \"{}\"", shown.get());
        if seen.header("if-none-match").is_empty() {
            wire.respond(200, &headers, shown.get().to_string())
        } else {
            wire.head(304, &headers)
        }
    });
    let node = origin.node();
    assert_eq!(get(&node, "/a").text(), "0");
    version.raise();
    purge(&node, "/a");
    assert_eq!(get(&node, "/a").text(), "1");
}

#[test]
fn a_site_serves_nothing_that_was_cached_for_a_removed_one_even_at_a_node_that_was_down() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let mut nodes = origin.network();
    assert_eq!(versions(&nodes), "0000");
    eventually("all nodes vote", || {
        nodes.iter().all(|node| node.voters().len() == 3)
    });
    nodes[2].server.kill();
    eventually("the node counts as dead", || {
        nodes[..2].iter().all(|node| {
            let members = node.as_admin("GET", "/-/members").text();
            members.contains("\"dead\"")
        })
    });
    run(at(&nodes[0]), &["site", "rm", "www"]).expect(0);
    version.raise();
    let more_names = origin
        .site()
        .replace(NAME, &format!("{NAME}', 'shop.example.net"));
    nodes[1].apply_site("www", &more_names);
    nodes[2].restart();
    eventually("the node has the new site", || {
        nodes[2].as_admin("GET", "/-/sites").text().contains("shop")
    });
    assert_eq!(versions(&nodes), "1111");
}

#[test]
fn a_name_or_an_origin_that_returns_to_a_site_has_an_empty_cache_and_the_others_keep_theirs() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let node = origin.behind(Node::locked());
    let apply = |domains: &str, url: &str| {
        let setup = format!(
            "[sites.www]\ndomains = [{domains}]\norigins.app.urls = ['{url}']\n\
             rules = [{{ path = '/*', origin = 'app' }}]\n"
        );
        let (_folder, path) = file("setup.toml", setup.as_bytes());
        run(at(&node), &["apply", &path, "--yes"]).expect(0);
    };
    let pages = || {
        [NAME, "shop.example.net", "a.example.com"]
            .map(|host| send("GET", &node.url("/a"), &[("host", host)], None).text())
            .concat()
    };
    let one = format!("'{NAME}'");
    let all = format!("{one}, 'shop.example.net', '*.example.com'");
    apply(&all, &origin.url);
    assert_eq!(pages(), "000");

    version.raise();
    apply(&one, &origin.url);
    apply(&all, &origin.url);
    assert_eq!(pages(), "011");

    version.raise();
    apply(&all, "http://127.0.0.1:9");
    apply(&all, &origin.url);
    assert_eq!(pages(), "222");
}

#[test]
fn a_site_that_gets_a_name_by_its_wildcard_serves_nothing_that_was_cached_for_the_other() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let node = origin.behind(Node::locked());
    let (_, parent) = NAME.split_once('.').unwrap();
    node.apply_site("all", &origin.site().replace(NAME, &format!("*.{parent}")));
    assert_eq!(get(&node, "/a").text(), "0");

    version.raise();
    assert_eq!(get(&node, "/a").text(), "0");
    run(at(&node), &["site", "rm", "www"]).expect(0);
    assert_eq!(get(&node, "/a").text(), "1");
}
