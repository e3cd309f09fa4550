//! Tests that large files are cached by slices, and that no response mixes two versions.

use gossip_cdn_cluster::{Node, PATIENCE, agent, noise};

use super::origin::{FRESH, MIB, NAME, Origin, Seen, Step, Wire, get, get_with, how, try_ask};
use crate::virtual_time;

const SIZE: usize = 6 * MIB + 5;
/// The range with which a node probes the version while the first two slices are arriving.
const PROBE: &str = "bytes=2097152-3145727";

fn range(node: &Node, path: &str, start: usize, length: usize) -> Vec<u8> {
    let answer = get_with(
        node,
        path,
        &[("range", &format!("bytes={start}-{}", start + length - 1))],
    );
    assert_eq!(
        (answer.status, answer.header("content-range")),
        (
            206,
            &*format!("bytes {start}-{}/{SIZE}", start + length - 1)
        )
    );
    answer.body
}

#[test]
fn a_range_fetches_only_its_slices_and_only_once_for_all_nodes() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| wire.file(seen, FRESH, "\"1\"", &noise(SIZE, 1)));
    let file = noise(SIZE, 1);
    let nodes = origin.network();
    for (node, start) in nodes.iter().zip([3 * MIB + 7, 3 * MIB, 4 * MIB - 1024]) {
        assert!(range(node, "/a", start, 1024) == file[start..start + 1024]);
    }
    assert!(nodes.iter().all(|node| get(node, "/a").body == file));
    let asked: Vec<_> = origin
        .seen()
        .iter()
        .map(|seen| seen.header("range"))
        .collect();
    assert_eq!(
        asked,
        [
            "bytes=3145728-4194303",
            "bytes=0-3145727",
            "bytes=4194304-6291460"
        ]
    );
    assert!(get_with(&nodes[0], "/b", &[("range", "bytes=-9")]).body == file[SIZE - 9..]);
}

#[test]
fn a_file_that_is_replaced_between_two_slices_is_never_mixed() {
    let _world = virtual_time();
    let (version, shown) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let version = shown.get();
        // The download of this file breaks off, and the file changes before the rest is fetched.
        if seen.path == "/running" && version == 1 {
            wire.head(200, &format!("{FRESH}|etag: \"1\"|content-length: {SIZE}"));
            shown.raise();
            return wire.send(&noise(SIZE, 1)[..2 * MIB]);
        }
        wire.file(
            seen,
            FRESH,
            &format!("\"{version}\""),
            &noise(SIZE, version as u64),
        );
    });
    let nodes = origin.network();
    nodes.iter().for_each(|node| drop(range(node, "/a", 0, 10)));
    version.raise();
    assert!(
        nodes
            .iter()
            .all(|node| get(node, "/a").body == noise(SIZE, 1))
    );
    assert!(try_ask(&nodes[0], "GET", "/running", &[]).is_err());
    assert!(
        nodes
            .iter()
            .all(|node| get(node, "/running").body == noise(SIZE, 2))
    );
}

/// An origin that holds back half of each of the first two slices until it gets another request.
/// `answer` handles the other requests, and is given the file's entity tag and bytes.
fn with_slow_slices(
    version: Step,
    answer: impl Fn(&Seen, &mut Wire, &str, &[u8]) + Send + Sync + 'static,
) -> Origin {
    let others = Step::default();
    let files = [noise(SIZE, 0), noise(SIZE, 1)];
    Origin::start(move |seen, wire| {
        let tag = format!("\"{}\"", version.get());
        let file = &files[version.get()];
        let slice = |start| format!("{start}-{}", start + MIB - 1);
        let Some(start) = [0, MIB]
            .into_iter()
            .find(|start| seen.header("range") == format!("bytes={}", slice(*start)))
        else {
            others.raise();
            return answer(seen, wire, &tag, file);
        };
        wire.head(
            206,
            &format!(
                "{FRESH}|etag: {tag}|content-length: {MIB}|content-range: bytes {}/{SIZE}",
                slice(start)
            ),
        );
        wire.send(&file[start..start + MIB / 2]);
        others.wait_for(1);
        wire.send(&file[start + MIB / 2..start + MIB]);
    })
}

fn serve(seen: &Seen, wire: &mut Wire, tag: &str, file: &[u8]) {
    wire.file(seen, FRESH, tag, file);
}

/// The slices go on arriving as long as the result is kept.
fn begin_slow_slices(node: &Node) -> [ureq::Body; 2] {
    [0, MIB].map(|start| {
        let request = agent(PATIENCE)
            .get(node.url("/a"))
            .header("host", NAME)
            .header("range", format!("bytes={start}-{}", start + MIB - 1));
        let response = request.call().unwrap();
        assert_eq!(response.status(), 206);
        response.into_body()
    })
}

#[test]
fn a_download_gets_the_new_version_while_slices_of_the_old_one_are_still_arriving() {
    let _world = virtual_time();
    let (version, shown) = Step::pair();
    let origin = with_slow_slices(shown, serve);
    let nodes = origin.network();
    let _readers: Vec<_> = nodes.iter().map(begin_slow_slices).collect();
    version.raise();
    assert!(
        nodes
            .iter()
            .all(|node| get(node, "/a").body == noise(SIZE, 1))
    );
}

#[test]
fn a_download_shares_the_slices_that_are_still_arriving_and_fetches_the_rest_once() {
    let _world = virtual_time();
    let origin = with_slow_slices(Step::default(), serve);
    let node = origin.node();
    let _readers = begin_slow_slices(&node);
    assert!(get(&node, "/a").body == noise(SIZE, 0));
    let asked: Vec<_> = origin
        .seen()
        .iter()
        .map(|seen| seen.header("range"))
        .collect();
    assert_eq!(
        asked,
        [
            "bytes=0-1048575",
            "bytes=1048576-2097151",
            PROBE,
            "bytes=3145728-6291460"
        ]
    );
}

#[test]
fn a_download_succeeds_if_the_origin_refuses_its_probe() {
    let _world = virtual_time();
    for status in [429, 503] {
        let origin = with_slow_slices(Step::default(), move |seen, wire, tag, file| {
            match seen.header("range").as_str() {
                PROBE => wire.respond(status, "", ""),
                _ => serve(seen, wire, tag, file),
            }
        });
        let node = origin.node();
        let _readers = begin_slow_slices(&node);
        assert!(get(&node, "/a").body == noise(SIZE, 0), "{status}");
    }
}

#[test]
fn a_download_begins_even_if_the_origin_does_not_answer_its_probe() {
    let _world = virtual_time();
    let (step, reached) = Step::pair();
    let origin = with_slow_slices(Step::default(), move |seen, wire, tag, file| {
        reached.wait_for(1);
        serve(seen, wire, tag, file);
    });
    let node = origin.node();
    let _readers = begin_slow_slices(&node);
    let mut response = agent(PATIENCE)
        .get(node.url("/a"))
        .header("host", NAME)
        .call()
        .unwrap();
    assert_eq!(response.status(), 200);
    step.raise();
    assert!(response.body_mut().read_to_vec().unwrap() == noise(SIZE, 0));
}

#[test]
fn a_download_that_the_origin_cuts_is_resumed() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        if seen.header("range").is_empty() {
            wire.head(200, &format!("{FRESH}|etag: \"1\"|content-length: {SIZE}"));
            return wire.send(&noise(SIZE, 1)[..MIB + 99]);
        }
        wire.file(seen, FRESH, "\"1\"", &noise(SIZE, 1));
    });
    assert!(get(&origin.node(), "/a").body == noise(SIZE, 1));
}

#[test]
fn ranges_are_right_without_a_strong_validator_and_without_support_at_the_origin() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.path.as_str() {
        "/weak" => wire.file(seen, FRESH, "W/\"1\"", &noise(SIZE, 1)),
        "/private" => wire.file(seen, "cache-control: private", "\"1\"", &noise(SIZE, 1)),
        "/dated" => wire.respond(
            200,
            &format!("{FRESH}|last-modified: Sun, 09 Sep 2001 01:36:40 GMT"),
            noise(SIZE, 1),
        ),
        _ => wire.respond(200, FRESH, noise(SIZE, 1)),
    });
    let nodes = origin.network();
    let file = noise(SIZE, 1);
    for path in ["/weak", "/private", "/dated", "/plain"] {
        for (node, start) in nodes.iter().zip([2 * MIB + 1, 5 * MIB, 3]) {
            assert!(
                range(node, path, start, 100) == file[start..start + 100],
                "{path} {start}"
            );
        }
    }
}

#[test]
fn a_missing_slice_is_never_filled_with_what_one_client_gets() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.header("cookie").as_str() {
        "" => wire.file(
            seen,
            &format!("{FRESH}, {}", seen.path.trim_start_matches('/')),
            "\"1\"",
            &noise(SIZE, 1),
        ),
        "banned" => wire.respond(403, "", ""),
        _ => wire.file(seen, "cache-control: private", "\"1\"", &noise(SIZE, 2)),
    });
    let nodes = origin.network();
    let file = noise(SIZE, 1);
    for (node, path) in nodes
        .iter()
        .flat_map(|node| ["/public", "/usual"].map(|path| (node, path)))
    {
        // A client gets the last bytes of a slice only when the slice is stored.
        range(node, path, MIB - 10, 10);
        for cookie in ["ada", "banned"] {
            assert!(
                get_with(node, path, &[("range", "bytes=-10"), ("cookie", cookie)]).status < 500
            );
        }
        assert_eq!(how(&get_with(node, path, &[("range", "bytes=0-9")])), "hit");
        assert!(range(node, path, SIZE - 10, 10) == file[SIZE - 10..]);
    }
}

#[test]
fn a_missing_slice_is_not_filled_with_a_private_response_to_an_anonymous_request() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.header("referer").as_str() {
        "" => wire.file(seen, FRESH, "\"1\"", &noise(SIZE, 1)),
        _ => wire.file(seen, "cache-control: private", "\"1\"", &noise(SIZE, 2)),
    });
    let node = origin.node();
    range(&node, "/a", MIB - 10, 10);
    assert!(
        get_with(
            &node,
            "/a",
            &[("range", "bytes=-10"), ("referer", "/other")]
        )
        .body
            == noise(SIZE, 2)[SIZE - 10..]
    );
    assert!(range(&node, "/a", SIZE - 10, 10) == noise(SIZE, 1)[SIZE - 10..]);
}

#[test]
fn ranges_are_cached_again_as_soon_as_the_origin_allows_it_even_if_it_sends_short_ones() {
    let _world = virtual_time();
    let (step, reached) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let Some(first) = seen
            .header("range")
            .split(['=', '-'])
            .nth(1)
            .and_then(|first| first.parse::<usize>().ok())
        else {
            return;
        };
        let headers = if reached.get() == 0 {
            "cache-control: no-store"
        } else {
            FRESH
        };
        let end = SIZE.min(first + MIB / 2);
        wire.respond(
            206,
            &format!(
                "{headers}|etag: \"1\"|content-range: bytes {first}-{}/{SIZE}",
                end - 1
            ),
            &noise(SIZE, 1)[first..end],
        );
    });
    let node = origin.node();
    let ask = || how(&get_with(&node, "/a", &[("range", "bytes=0-9")])).to_owned();
    assert_eq!(ask(), "fwd=miss; stored=?0");
    step.raise();
    assert_eq!(ask(), "fwd=miss; stored");
    assert!(get(&node, "/a").body == noise(SIZE, 1));
}
