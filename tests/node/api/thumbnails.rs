//! Tests `?thumbnail`, which returns a small picture that stands for a file.

use gossip_cdn_cluster::Node;

use crate::virtual_time;

const HEADER: &str = "x-amz-meta-gossip-cdn-thumbnail";
/// The shortest text that starts and ends like a JPEG, and its base64.
const JPEG: (&[u8], &str) = (b"\xff\xd8\xff\xd9", "/9j/2Q==");

#[test]
fn a_thumbnail_belongs_to_one_version_and_shows_nowhere_else() {
    let _world = virtual_time();
    let node = Node::alone();
    let photo = vec![7; 100_000];
    assert_eq!(
        node.put_with("/photos/a.jpg", &[(HEADER, JPEG.1)], &photo)
            .status,
        201
    );
    let small = node.get("/photos/a.jpg?thumbnail");
    assert_eq!(
        (&small.body[..], small.header("content-type")),
        (JPEG.0, "image/jpeg")
    );
    assert!(!node.get("/photos?list-type=2").text().contains("thumbnail"));
    assert!(node.get("/photos/a.jpg").body == photo);
    node.put("/photos/a.jpg", &photo);
    assert_eq!(node.get("/photos/a.jpg?thumbnail").status, 404);
}

#[test]
fn what_is_no_small_picture_is_refused_and_changes_nothing() {
    let _world = virtual_time();
    let node = Node::alone();
    for value in ["PGh0bWw+", "not base64", &"/9j/".repeat(1901)] {
        assert_eq!(
            node.put_with("/photos/a.jpg", &[(HEADER, value)], b"x")
                .status,
            400,
            "{value:.20}"
        );
    }
    assert_eq!(node.get("/photos/a.jpg").status, 404);
}
