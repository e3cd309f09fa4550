//! Tests S3 requests that carry their key in plain form instead of a signature, as those of the
//! console do.

use gossip_cdn_cluster::Node;

use crate::virtual_time;

#[test]
fn a_plain_key_has_its_own_rights_in_the_s3_api_and_no_more() {
    let _world = virtual_time();
    let node = Node::locked();
    ["/app/a.txt", "/other/b.txt"]
        .iter()
        .for_each(|path| drop(node.write(path, b"x")));
    let key = node.issue(&["read,write:app"]);
    let copy = |key: &str, from: &str, to: &str, more: &[(&str, &str)]| {
        let authorization = format!("Bearer {key}");
        node.put_with(
            to,
            &[
                &[
                    ("authorization", authorization.as_str()),
                    ("x-amz-copy-source", from),
                ],
                more,
            ]
            .concat(),
            b"",
        )
        .status
    };
    assert_eq!(copy(&key, "/other/b.txt", "/app/c.txt", &[]), 403);
    assert_eq!(copy(&key, "/app/a.txt", "/other/c.txt", &[]), 403);
    assert_eq!(
        copy(&format!("{key}x"), "/app/a.txt", "/app/c.txt", &[]),
        403
    );
    assert_eq!(
        copy(
            &key,
            "/app/a.txt",
            "/app/c.txt",
            &[("origin", "https://stranger.example")]
        ),
        403
    );
    assert_eq!(
        ["/app/c.txt", "/other/c.txt"].map(|path| node.read(path).status),
        [404; 2]
    );
    assert_eq!(copy(&key, "/app/a.txt", "/app/c.txt", &[]), 200);
    node.revoke(&key);
    assert_eq!(copy(&key, "/app/a.txt", "/app/d.txt", &[]), 403);
}
