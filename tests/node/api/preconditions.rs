//! Runs one table of preconditions against both APIs, with every method that evaluates them.

use gossip_cdn_cluster::{Answer, Node, eventually, send};

use self::Outcome::{Failed, NotModified, Proceeds, Refused};

use crate::virtual_time;

/// With this header, an open node answers as S3.
const S3: (&str, &str) = ("x-amz-content-sha256", "UNSIGNED-PAYLOAD");
const PAST: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
const FUTURE: &str = "Wed, 01 Jan 2200 00:00:00 GMT";
const OLD: &[u8] = b"old";
const NEW: &[u8] = b"new";

/// The headers of a request. `TAG` stands for the entity tag of its object, without quotation
/// marks.
type Headers<'a> = &'a [(&'a str, &'a str)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Proceeds,
    NotModified,
    Failed,
    Refused,
}

/// The preconditions on an object that exists, with the outcome of a read and of a write.
const TABLE: &[(Headers<'_>, Outcome, Outcome)] = &[
    (&[("if-match", "\"TAG\"")], Proceeds, Proceeds),
    (&[("if-match", "TAG")], Proceeds, Proceeds),
    (&[("if-match", "*")], Proceeds, Proceeds),
    (&[("if-match", "\"a,b\", \"TAG\"")], Proceeds, Proceeds),
    (&[("if-match", "\"other\"")], Failed, Failed),
    (&[("if-match", "W/\"TAG\"")], Failed, Failed),
    (&[("if-none-match", "\"other\"")], Proceeds, Proceeds),
    (&[("if-none-match", "\"TAG\"")], NotModified, Failed),
    (&[("if-none-match", "W/\"TAG\"")], NotModified, Failed),
    (
        &[("if-none-match", "\"other\", \"TAG\"")],
        NotModified,
        Failed,
    ),
    (&[("if-none-match", "*")], NotModified, Failed),
    (&[("if-unmodified-since", FUTURE)], Proceeds, Proceeds),
    (&[("if-unmodified-since", PAST)], Failed, Failed),
    (&[("if-modified-since", PAST)], Proceeds, Refused),
    (&[("if-modified-since", FUTURE)], NotModified, Refused),
    (
        &[("if-match", "\"TAG\""), ("if-unmodified-since", PAST)],
        Proceeds,
        Proceeds,
    ),
    (
        &[("if-match", "\"other\""), ("if-unmodified-since", FUTURE)],
        Failed,
        Failed,
    ),
    (
        &[("if-match", "\"other\""), ("if-none-match", "\"TAG\"")],
        Failed,
        Failed,
    ),
    (
        &[("if-match", "\"TAG\""), ("if-none-match", "\"TAG\"")],
        NotModified,
        Failed,
    ),
    (
        &[
            ("if-none-match", "\"other\""),
            ("if-modified-since", FUTURE),
        ],
        Proceeds,
        Proceeds,
    ),
    (
        &[
            ("if-none-match", "\"other\""),
            ("if-unmodified-since", PAST),
        ],
        Failed,
        Failed,
    ),
];

/// Sends a request for the object at a path.
type Operation = fn(&Node, &str, Headers<'_>) -> Answer;

/// The operations that replace an object with [`NEW`].
const UPLOADS: [(&str, Operation); 5] = [
    ("PUT", |node, path, headers| {
        node.put_with(path, headers, NEW)
    }),
    ("PutObject", |node, path, headers| {
        s3(node, "PUT", path, headers, Some(NEW))
    }),
    ("PostObject", post_form),
    ("CopyObject", |node, path, headers| {
        s3(
            node,
            "PUT",
            path,
            &[headers, &[("x-amz-copy-source", "/app/new")]].concat(),
            Some(b""),
        )
    }),
    ("CompleteMultipartUpload", upload_in_parts),
];

const DELETES: [(&str, Operation); 2] = [
    ("DELETE", |node, path, headers| {
        send("DELETE", &node.url(path), headers, None)
    }),
    ("DeleteObject", |node, path, headers| {
        s3(node, "DELETE", path, headers, None)
    }),
];

const READS: [(&str, Operation); 4] = [
    ("GET", |node, path, headers| node.get_with(path, headers)),
    ("HEAD", |node, path, headers| {
        send("HEAD", &node.url(path), headers, None)
    }),
    ("GetObject", |node, path, headers| {
        s3(node, "GET", path, headers, None)
    }),
    ("HeadObject", |node, path, headers| {
        s3(node, "HEAD", path, headers, None)
    }),
];

fn s3(node: &Node, method: &str, path: &str, headers: Headers<'_>, body: Option<&[u8]>) -> Answer {
    send(method, &node.url(path), &[headers, &[S3]].concat(), body)
}

fn post_form(node: &Node, path: &str, headers: Headers<'_>) -> Answer {
    let field = |name: &str, value: &str| {
        format!("--b\r\nContent-Disposition: form-data; name={name}\r\n\r\n{value}\r\n")
    };
    let form = field("\"key\"", path.trim_start_matches("/app/"))
        + &field("\"file\"; filename=\"a\"", "new")
        + "--b--\r\n";
    node.post_with(
        "/app",
        &[
            headers,
            &[("content-type", "multipart/form-data; boundary=b")],
        ]
        .concat(),
        form.as_bytes(),
    )
}

/// Begins a multipart upload, and returns the path with the query that names it.
fn begin_upload(node: &Node, path: &str) -> String {
    let created = s3(node, "POST", &format!("{path}?uploads"), &[], Some(b"")).text();
    format!(
        "{path}?uploadId={}",
        created
            .split("UploadId>")
            .nth(1)
            .unwrap()
            .trim_end_matches("</")
    )
}

fn upload_in_parts(node: &Node, path: &str, headers: Headers<'_>) -> Answer {
    let upload = begin_upload(node, path);
    let part = s3(
        node,
        "PUT",
        &format!("{upload}&partNumber=1"),
        &[],
        Some(NEW),
    );
    let part = format!(
        "<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>",
        part.header("etag")
    );
    s3(
        node,
        "POST",
        &upload,
        headers,
        Some(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>").as_bytes()),
    )
}

/// A node with the objects `/app/old` and `/app/new`.
fn start() -> Node {
    let node = Node::alone();
    eventually("the bucket exists", || {
        node.put("/-/buckets/app", b"").status < 300
    });
    assert_eq!(s3(&node, "PUT", "/app/old", &[], Some(OLD)).status, 200);
    assert_eq!(node.put("/app/new", NEW).status, 201);
    node
}

/// Runs an operation with the preconditions of a row, whose names get that prefix.
fn run(
    node: &Node,
    path: &str,
    prefix: &str,
    row: Headers<'_>,
    operation: impl Fn(Headers<'_>) -> Answer,
) -> Outcome {
    let tag = node.head(path).header("etag").trim_matches('"').to_owned();
    let lines = Vec::from_iter(
        row.iter()
            .map(|(name, value)| (format!("{prefix}{name}"), value.replace("TAG", &tag))),
    );
    let answer = operation(&Vec::from_iter(
        lines
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str())),
    ));
    match answer.status {
        200..=299 => Proceeds,
        304 => NotModified,
        412 => Failed,
        400 => Refused,
        status => panic!("{row:?}: {status} {}", answer.text()),
    }
}

/// The content of an object; `None` if there is none.
fn content(node: &Node, path: &str) -> Option<Vec<u8>> {
    let answer = node.get(path);
    (answer.status == 200).then_some(answer.body)
}

#[test]
fn every_read_follows_the_table() {
    let _world = virtual_time();
    let node = start();
    // One object has the entity tag of an S3 upload, and the other that of the HTTP API.
    for path in ["/app/old", "/app/new"] {
        eventually("the date counts", || {
            node.get_with(path, &[("if-modified-since", FUTURE)]).status == 304
        });
        let part = format!("{}&partNumber=1", begin_upload(&node, "/app/copy"));
        for (row, expected, _) in TABLE {
            for (name, read) in READS {
                assert_eq!(
                    run(&node, path, "", row, |headers| read(&node, path, headers)),
                    *expected,
                    "{name} {path} {row:?}"
                );
            }
            // A copy has no 304.
            let expected = if *expected == NotModified {
                Failed
            } else {
                *expected
            };
            for target in ["/app/copy", &part] {
                let copy = |headers: Headers<'_>| {
                    s3(
                        &node,
                        "PUT",
                        target,
                        &[headers, &[("x-amz-copy-source", path)]].concat(),
                        Some(b""),
                    )
                };
                assert_eq!(
                    run(&node, path, "x-amz-copy-source-", row, copy),
                    expected,
                    "from {path} to {target} {row:?}"
                );
            }
        }
    }
}

#[test]
fn every_write_follows_the_table() {
    let _world = virtual_time();
    let node = start();
    let malformed: [Headers<'_>; 3] = [
        &[("if-match", "no tag")],
        &[("if-none-match", "\"")],
        &[("if-unmodified-since", "1994-11-06")],
    ];
    let rows = TABLE
        .iter()
        .map(|(row, _, expected)| (*row, *expected))
        .chain(malformed.map(|row| (row, Refused)));
    for (row, expected) in rows {
        for (writes, written) in [(&UPLOADS[..], Some(NEW)), (&DELETES[..], None)] {
            for (name, write) in writes {
                let outcome = run(&node, "/app/old", "", row, |headers| {
                    write(&node, "/app/old", headers)
                });
                assert_eq!(outcome, expected, "{name} {row:?}");
                assert_eq!(
                    content(&node, "/app/old").as_deref(),
                    if outcome == Proceeds {
                        written
                    } else {
                        Some(OLD)
                    },
                    "{name} {row:?}"
                );
                if outcome == Proceeds {
                    assert_eq!(s3(&node, "PUT", "/app/old", &[], Some(OLD)).status, 200);
                }
            }
        }
    }
}

#[test]
fn only_if_match_keeps_an_upload_from_creating_an_object() {
    let _world = virtual_time();
    let node = start();
    let rows = [
        ("if-match", "*", false),
        ("if-match", "\"a\"", false),
        ("if-none-match", "*", true),
        ("if-unmodified-since", PAST, true),
    ];
    for (number, (header, value, creates)) in rows.into_iter().enumerate() {
        for (name, upload) in UPLOADS {
            let path = format!("/app/{name}-{number}");
            let status = upload(&node, &path, &[(header, value)]).status;
            // S3 reports the missing object instead of the precondition.
            let refusal = if name == "PUT" { 412 } else { 404 };
            assert!(
                if creates {
                    status < 300
                } else {
                    status == refusal
                },
                "{name} {header}: {status}"
            );
            assert_eq!(content(&node, &path).is_some(), creates, "{name} {header}");
        }
    }
}

#[test]
fn if_range_takes_a_tag_or_a_date_in_both_apis() {
    let _world = virtual_time();
    let node = start();
    eventually("the date counts", || {
        node.get_with("/app/old", &[("if-modified-since", FUTURE)])
            .status
            == 304
    });
    let whole = node.get("/app/old");
    for (held, status) in [
        (whole.header("etag"), 206),
        (whole.header("last-modified"), 206),
        ("\"other\"", 200),
        (PAST, 200),
    ] {
        let headers = [("range", "bytes=0-0"), ("if-range", held)];
        assert_eq!(
            [
                node.get_with("/app/old", &headers).status,
                s3(&node, "GET", "/app/old", &headers, None).status
            ],
            [status; 2],
            "{held}"
        );
    }
}

#[test]
fn an_operation_that_evaluates_no_preconditions_refuses_them() {
    let _world = virtual_time();
    let node = start();
    let part = format!("{}&partNumber=1", begin_upload(&node, "/app/old"));
    let tags = "<Tagging><TagSet></TagSet></Tagging>";
    let keys = "<Delete><Object><Key>old</Key></Object></Delete>";
    for condition in [
        ("if-match", "\"other\""),
        ("if-none-match", "*"),
        ("if-unmodified-since", PAST),
    ] {
        for (method, path, body) in [
            ("PUT", "/app/old?tagging", tags),
            ("POST", "/app?delete", keys),
            ("POST", "/app/old?uploads", ""),
            ("PUT", &part, ""),
        ] {
            assert_eq!(
                s3(&node, method, path, &[condition], Some(body.as_bytes())).status,
                501,
                "{path} {condition:?}"
            );
        }
        // The path of a restore looks like that of an object.
        let restore = ("POST", "/-/buckets/app/restore?at=2020-01-01T00:00:00Z");
        for (method, path) in [
            ("PATCH", "/-/buckets/app?public=true"),
            ("PUT", "/-/buckets/other"),
            ("POST", "/-/scrub"),
            restore,
        ] {
            assert!(
                send(method, &node.url(path), &[condition], Some(b""))
                    .problem(400)
                    .contains("preconditions"),
                "{path}"
            );
        }
    }
    assert_eq!(content(&node, "/app/old").as_deref(), Some(OLD));
    // A list has no entity tag, so no client has a copy of it.
    for (name, native, in_s3) in [("if-none-match", 200, 200), ("if-match", 400, 501)] {
        assert_eq!(
            node.get_with("/-/buckets/app", &[(name, "\"a\"")]).status,
            native
        );
        assert_eq!(
            s3(&node, "GET", "/app?list-type=2", &[(name, "\"a\"")], None).status,
            in_s3
        );
    }
}

#[test]
fn no_tag_matches_a_response_that_the_node_generates_for_a_folder() {
    let _world = virtual_time();
    let node = start();
    assert_eq!(node.put("/app/folder/file", NEW).status, 201);
    for path in ["/app/folder/", "/app/folder/?zip", "/app/folder/?qr"] {
        let statuses =
            ["*", "\"other\""].map(|tag| node.get_with(path, &[("if-match", tag)]).status);
        assert_eq!(statuses, [200, 412], "{path}");
    }
}
