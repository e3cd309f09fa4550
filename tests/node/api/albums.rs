//! Tests the order of the tiles on a folder's page.

use gossip_cdn_cluster::Node;

use crate::virtual_time;

/// 2026-07-01 00:00 UTC, in the seconds since 1904 that movies count.
const MIDNIGHT: u32 = 1_782_864_000 + 2_082_844_800;

/// A JPEG without a picture, taken on that day. Exif writes an unknown zone as blanks.
fn photo(time: &str, zone: &str) -> Vec<u8> {
    let field = |tag: u16, kind: u8, count: u8, offset: u8| {
        [
            &tag.to_be_bytes()[..],
            &[0, kind, 0, 0, 0, count, 0, 0, 0, offset],
        ]
        .concat()
    };
    let first = [
        &b"MM\0\x2a\0\0\0\x08\0\x01"[..],
        &field(0x8769, 4, 1, 26),
        &[0; 4],
    ]
    .concat();
    let second = [
        &[0, 2][..],
        &field(0x9003, 2, 20, 56),
        &field(0x9011, 2, 7, 76),
        &[0; 4],
    ]
    .concat();
    [
        &b"\xff\xd8\xff\xe1\0\x5bExif\0\0"[..],
        &first,
        &second,
        format!("2026:07:01 {time}:00\0{zone}\0").as_bytes(),
    ]
    .concat()
}

/// An MP4 whose header comes after its pictures, as a camera writes it.
fn video(created: u32) -> Vec<u8> {
    let boxed = |kind: &[u8], content: &[u8]| {
        [
            &u32::try_from(content.len() + 8).unwrap().to_be_bytes(),
            kind,
            content,
        ]
        .concat()
    };
    let header = boxed(b"mvhd", &[[0; 4], created.to_be_bytes(), [0; 4]].concat());
    [
        boxed(b"ftyp", b"isom\0\0\0\0"),
        boxed(b"mdat", &vec![1; 300_000]),
        boxed(b"moov", &header),
    ]
    .concat()
}

#[test]
fn photos_and_videos_come_first_in_the_order_in_which_they_were_taken() {
    let _world = virtual_time();
    let node = Node::alone();
    let files = [
        ("phone-9.jpg", photo("10:00", "+02:00")),
        ("camera.JPG", photo("10:30", "   :  ")),
        ("z.mov", video(MIDNIGHT + 9 * 3600)),
        (
            "late-metadata.heic",
            [vec![0; 200_000], photo("11:30", "+02:00")].concat(),
        ),
        ("abroad.jpg", photo("06:00", "-05:00")),
        ("2.HEIC", vec![]),
        ("10.mp4", video(0)),
        ("0.txt", vec![]),
        ("1.ts", vec![]),
    ];
    files
        .iter()
        .for_each(|(name, bytes)| drop(node.put(&format!("/album/{name}"), bytes)));
    let page = node.get_with("/album/", &[("accept", "text/html")]).text();
    let names = Vec::from_iter(
        page.split("href=\"./")
            .skip(1)
            .map(|rest| rest.split_once('"').unwrap().0),
    );
    assert_eq!(
        (names, page.matches("?thumbnail").count()),
        (files.map(|(name, _)| name).to_vec(), 7)
    );
}
