//! Tests `put` with blobs outside buckets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use gossip_cdn_cluster::{Network, Node, ROOT, noise};
use serde_json::Value;
use tempfile::TempDir;
use walkdir::WalkDir;

use super::cli::{at, feed, file, id_of, run, run_with, text};
use crate::virtual_time;

#[test]
fn a_file_a_folder_and_standard_input_are_put() {
    let _world = virtual_time();
    let node = Node::alone();
    let (_folder, path) = file("photo of a cat.jpg", &noise(300_000, 1));
    let put = run(at(&node), &["put", &path]).expect(0);
    assert!(
        put.lines().len() == 1 && put.text().starts_with(&format!("{}/blobs/", at(&node))),
        "{}",
        put.text()
    );
    let answer = node.get(&format!("/blobs/{}", id_of(put.lines()[0])));
    assert!(answer.body == noise(300_000, 1));
    assert_eq!(answer.header("content-type"), "image/jpeg");
    assert!(
        answer
            .header("content-disposition")
            .contains("photo of a cat.jpg")
    );

    let put = feed(
        at(&node),
        &["put", "-", "--name", "piped.txt", "--json"],
        &noise(200_000, 2),
    )
    .expect(0);
    let described = put.json();
    assert_eq!(
        (
            &described["file_name"],
            &described["size"],
            &described["path"]
        ),
        (&"piped.txt".into(), &200_000.into(), &Value::Null)
    );
    assert!(
        node.get(&format!("/blobs/{}", described["id"].as_str().unwrap()))
            .body
            == noise(200_000, 2)
    );
    let nameless = feed(at(&node), &["put", "-"], b"").expect(0);
    assert_eq!(
        node.get(&format!("/blobs/{}", id_of(nameless.lines()[0])))
            .body,
        b""
    );

    let folder = TempDir::new().unwrap();
    let files = [
        ("a.txt", "1"),
        ("b.txt", "22"),
        ("c été 夏.txt", "333"),
        ("z", ""),
    ];
    std::fs::create_dir_all(folder.path().join("b/c")).unwrap();
    for (name, bytes) in files {
        std::fs::write(folder.path().join(name), bytes).unwrap();
    }
    std::fs::write(folder.path().join(".env"), "secret").unwrap();
    std::os::unix::fs::symlink("/", folder.path().join("link")).unwrap();
    let put = run(at(&node), &["put", &text(folder.path()), "--json"]).expect(0);
    assert!(
        put.said.contains("/link, which is a symbolic link")
            && put.said.contains("hidden files and folders: 1"),
        "{}",
        put.said
    );
    let described: Vec<Value> = put
        .lines()
        .iter()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(described.len(), files.len());
    for (entry, (name, bytes)) in described.iter().zip(files) {
        assert_eq!(
            entry["path"],
            text(&folder.path().join(name)),
            "the path it came from"
        );
        assert_eq!(entry["file_name"], name);
        assert_eq!(
            node.get(&format!("/blobs/{}", entry["id"].as_str().unwrap()))
                .text(),
            bytes
        );
    }
    let links = run(at(&node), &["put", &text(folder.path())]).expect(0);
    assert!(
        links
            .lines()
            .iter()
            .all(|line| line.starts_with(at(&node)) && !line.contains(' ')),
        "in a pipe a line is a link"
    );
}

#[test]
fn several_files_give_their_links_in_the_order_in_which_they_were_given() {
    let _world = virtual_time();
    let node = Node::alone();
    let folder = TempDir::new().unwrap();
    // The first upload takes longest, so the command must wait for its link.
    let sizes = [6_000_000, 10, 70_000, 0, 1_000_000, 5, 200_000, 1];
    let paths: Vec<String> = sizes
        .iter()
        .enumerate()
        .map(|(n, _)| text(&folder.path().join(format!("{}.bin", 9 - n))))
        .collect();
    for (path, size) in paths.iter().zip(sizes) {
        std::fs::write(path, noise(size, 7)).unwrap();
    }
    let put = run(
        at(&node),
        &[vec!["put"], paths.iter().map(String::as_str).collect()].concat(),
    )
    .expect(0);
    let links = put.lines();
    assert_eq!(links.len(), sizes.len());
    for (link, size) in links.iter().zip(sizes) {
        assert_eq!(
            node.head(&format!("/blobs/{}", id_of(link)))
                .header("content-length"),
            size.to_string()
        );
    }
    // The command reports a file that it cannot read before it sends anything.
    let before = node.root();
    assert!(
        run(at(&node), &["put", &paths[0], "/does/not/exist"])
            .expect(1)
            .said
            .contains("/does/not/exist")
    );
    assert_eq!(node.root(), before);
}

#[test]
fn put_uploads_the_content_of_a_file_that_states_another_size() {
    let node = Node::alone();
    for path in ["/sys/class/net/lo/mtu", "/proc/version"] {
        let content = std::fs::read(path).unwrap();
        assert_ne!(std::fs::metadata(path).unwrap().len(), content.len() as u64);
        let stored = run(at(&node), &["put", path]).expect(0);
        assert_eq!(
            run(at(&node), &["get", stored.lines()[0]]).expect(0).out,
            content
        );
    }
}

#[test]
fn a_refused_upload_of_any_size_says_that_the_key_is_the_reason() {
    let _world = virtual_time();
    let node = Node::locked();
    let with_key =
        |key, arguments: &[&str]| run_with(at(&node), &[("GOSSIP_CDN_KEY", key)], arguments);
    let (_, secret) = ROOT.split_once(':').unwrap();
    for bytes in [b"a".to_vec(), noise(20 << 20, 1)] {
        let (_folder, path) = file("a.bin", &bytes);
        let refused = with_key("root:wrong", &["put", &path]).expect(1);
        assert!(
            refused.said.contains("secret is wrong") && refused.said.contains("GOSSIP_CDN_KEY"),
            "{}",
            refused.said
        );
        let put = with_key(ROOT, &["put", &path]).expect(0);
        let id = id_of(put.lines()[0]);
        assert!(run(at(&node), &["get", id]).expect(0).out == bytes);
        with_key("root:wrong", &["rm", id]).expect(1);
        assert!(!with_key(ROOT, &["rm", id]).expect(0).said.contains(secret));
    }
    assert!(
        !with_key(ROOT, &["put", "--help"])
            .expect(0)
            .text()
            .contains(secret)
    );
}

/// The most bytes of real files in
/// [`a_folder_of_real_files_put_at_one_node_and_got_from_another_is_the_same`].
const FOLDER_BYTES: u64 = 60 << 20;
/// Number of files in it.
const FOLDER_FILES: usize = 240;

/// Copies real files of many kinds and sizes from this machine into `folder`, and generates the
/// rest.
fn collect(folder: &Path) {
    let mut left = FOLDER_BYTES;
    let mut copied = 0;
    for root in ["/usr/share/doc", "/usr/share", "/usr/bin", "/usr/lib"] {
        // No file type and no folder may crowd out the others.
        let mut kinds: BTreeMap<(PathBuf, String), usize> = BTreeMap::new();
        let mut taken = 0;
        for entry in WalkDir::new(root)
            .sort_by_file_name()
            .into_iter()
            .take(20_000)
            .flatten()
        {
            let kind = entry
                .path()
                .extension()
                .map_or_else(String::new, |kind| kind.to_string_lossy().into_owned());
            let near: PathBuf = entry.path().components().take(5).collect();
            let size = entry.metadata().map_or(0, |metadata| metadata.len());
            let seen = kinds.entry((near, kind)).or_default();
            if !entry.file_type().is_file()
                || size > left.min(8 << 20)
                || *seen >= 2
                || taken >= FOLDER_FILES / 4 - 5
            {
                continue;
            }
            let target = folder.join(entry.path().strip_prefix("/").unwrap());
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            // The user may lack the right to read a file, and a file may be there already, from
            // another root.
            if target.exists() || std::fs::copy(entry.path(), &target).is_err() {
                continue;
            }
            *seen += 1;
            taken += 1;
            copied += 1;
            left -= size;
        }
    }
    std::fs::write(folder.join("empty"), "").unwrap();
    std::fs::write(folder.join("été 夏 & \"quoted\" #1?.txt"), "a name").unwrap();
    for n in copied..FOLDER_FILES {
        let kind = ["txt", "jpg", "mp4", "json", "bin"][n % 5];
        std::fs::write(
            folder.join(format!("made-{n}.{kind}")),
            noise(n * n * 3, u64::try_from(n).unwrap()),
        )
        .unwrap();
    }
}

#[test]
fn a_folder_of_real_files_put_at_one_node_and_got_from_another_is_the_same() {
    let network = Network::of(2);
    let from = TempDir::new().unwrap();
    let into = TempDir::new().unwrap();
    collect(from.path());
    let files = WalkDir::new(from.path())
        .into_iter()
        .flatten()
        .filter(|entry| entry.file_type().is_file());
    let paths = Vec::from_iter(files.map(|entry| text(entry.path())));
    let mut words = vec!["put", "--json", "--copies", "2", "--timeout", "25"];
    words.extend(paths.iter().map(String::as_str));
    let put = run(at(&network.nodes[0]), &words).expect(0);
    let described: Vec<Value> = put
        .lines()
        .iter()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert!(described.len() >= 200, "{}", described.len());
    assert_eq!(described.len(), paths.len());

    let ids: Vec<&str> = described
        .iter()
        .map(|entry| entry["id"].as_str().unwrap())
        .collect();
    let folder = text(into.path());
    let got = run(
        at(&network.nodes[1]),
        &[vec!["get", "-o", &folder], ids].concat(),
    )
    .expect(0);
    assert_eq!(got.lines().len(), described.len());
    for (entry, path) in described.iter().zip(got.lines()) {
        let original = entry["path"].as_str().unwrap();
        assert!(
            std::fs::read(original).unwrap() == std::fs::read(path).unwrap(),
            "{original} and {path}"
        );
    }
    let mut parts = WalkDir::new(into.path()).into_iter().flatten();
    assert!(!parts.any(|entry| entry.path().extension().is_some_and(|kind| kind == "part")));
    network.converge();
}
