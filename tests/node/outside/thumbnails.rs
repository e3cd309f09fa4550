//! Tests the thumbnails that the command line makes.

use gossip_cdn_cluster::Node;

use crate::access::closed::run;
use crate::commands::cli::{at, run_with};

#[test]
fn pictures_are_uploaded_with_thumbnails_and_a_damaged_one_without() {
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let picture = include_bytes!("../../../docs/console.webp");
    for (name, bytes) in [
        ("a.webp", &picture[..]),
        ("misnamed.JPG", picture),
        ("damaged.png", &picture[1..]),
        ("a.bin", picture),
    ] {
        std::fs::write(folder.path().join(name), bytes).unwrap();
    }
    let said = run_with(at(&node), &[], &["put", path, "--to", "photos"])
        .expect(0)
        .said;
    assert!(
        said.contains("damaged.png gets no thumbnail") && said.contains("4 uploaded"),
        "{said}"
    );
    let status = |key| node.get(&format!("/photos/{key}?thumbnail")).status;
    assert_eq!(
        ["a.webp", "misnamed.JPG", "damaged.png", "a.bin"].map(status),
        [200, 200, 404, 404]
    );
    assert_eq!(
        node.get("/photos/a.webp?thumbnail").header("content-type"),
        "image/jpeg"
    );
    run(
        &node,
        &["put", path, "--to", "photos/plain", "--no-thumbnails"],
    );
    assert_eq!(status("plain/a.webp"), 404);
}
