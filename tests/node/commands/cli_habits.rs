//! Tests what users of mc and aws expect: `s3://`, `cat`, `stat`, names for ids, and plain output.

use gossip_cdn_cluster::{Network, Node, eventually};

use super::cli::{Ended, at, run};
use crate::virtual_time;

fn command(node: &Node, line: &str, code: i32) -> Ended {
    run(at(node), &Vec::from_iter(line.split(' '))).expect(code)
}

/// The value in the line of a command's output that has this label.
fn field(ended: &Ended, label: &str) -> String {
    let start = format!("{label}  ");
    let value = ended
        .text()
        .lines()
        .find_map(|line| line.strip_prefix(&start));
    value.expect(label).trim().to_owned()
}

fn filled() -> Node {
    let node = Node::locked();
    node.write("/shop/docs/a.txt", b"first");
    node.write("/shop/docs/b.txt", b"second");
    node
}

#[test]
fn a_path_means_the_same_with_s3_in_front() {
    let _world = virtual_time();
    let node = filled();
    for line in [
        "ls @shop",
        "ls -r @shop/docs/",
        "du @shop",
        "get @shop/docs/a.txt",
        "stat @shop/docs/a.txt",
        "rm -r --dry-run @shop/docs",
        "mv --dry-run @shop/docs/a.txt @shop/c",
        "trash ls @shop",
        "bucket show @shop/",
        "bucket set @shop",
        "data versions @shop/docs/a.txt",
        "access @shop",
        "key explain * s3:GetObject @shop/docs/a.txt",
    ] {
        let [plain, marked] = ["", "s3://"].map(|mark| command(&node, &line.replace('@', mark), 0));
        assert_eq!(plain.text(), marked.text(), "{line}");
    }
    let link = command(&node, "share s3://shop/docs/a.txt", 0);
    assert!(link.text().contains("/shop/docs/a.txt?share="));
    let key = command(&node, "key create --bucket s3://shop --json", 0).json();
    assert_eq!(key["may"][0], "read,write,delete:shop");
}

#[test]
fn cat_prints_files_and_stat_describes_one() {
    let _world = virtual_time();
    let node = filled();
    let both = command(&node, "cat shop/docs/a.txt s3://shop/docs/b.txt", 0);
    assert_eq!(both.text(), "firstsecond");
    let stat = command(&node, "stat shop/docs/a.txt", 0);
    assert_eq!(field(&stat, "Size"), "5 bytes");
    assert!(field(&stat, "Type").starts_with("text/plain"));
    let by_id = command(&node, &format!("stat {} --json", field(&stat, "ID")), 0);
    assert_eq!(by_id.json()["size"], 5);
    for name in ["cat", "stat"] {
        command(&node, &format!("{name} shop/none"), 3);
        command(&node, &format!("{name} shop/docs"), 2);
    }
}

#[test]
fn bucket_show_has_the_settings_and_the_rules() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set shop --keep-versions 30d --trash 7d", 0);
    command(&node, "bucket quota shop --objects 9", 0);
    command(&node, "bucket public shop/docs/", 0);
    let shown = command(&node, "bucket show shop", 0);
    assert_eq!(field(&shown, "Keep versions"), "30d");
    assert_eq!(field(&shown, "Trash"), "7d");
    assert_eq!(field(&shown, "Access"), "public under docs/");
    assert!(field(&shown, "Holds").ends_with("2 of 9 objects"));
    assert!(field(&shown, "Lifecycle rules").contains("30"));
    assert_eq!(command(&node, "stat shop", 0).text(), shown.text());
    command(&node, "bucket show none", 3);
}

#[test]
fn tables_have_titles_and_the_status_has_words_and_units() {
    let _world = virtual_time();
    let node = filled();
    for (line, titles) in [
        ("ls", "CREATED BUCKET"),
        ("ls shop/docs", "WRITTEN SIZE NAME"),
        ("bucket ls", "NAME SIZE OBJECTS CONSISTENCY ACCESS CREATED"),
    ] {
        let listed = command(&node, line, 0);
        let lines = listed.lines();
        assert_eq!(
            Vec::from_iter(lines[0].split_whitespace()).join(" "),
            titles
        );
        let time = lines[1]
            .split(' ')
            .find(|word| word.ends_with('Z'))
            .unwrap();
        assert_eq!(time.len(), "2027-01-31T12:00:00Z".len(), "{time}");
    }
    let status = command(&node, "status", 0);
    assert_eq!(field(&status, "Alive"), "1 node");
    assert_eq!(field(&status, "Still to fetch"), "0 blocks");
    assert!(field(&status, "Free on disk").ends_with("iB"));
    assert!(!status.text().contains('_') && !status.text().contains("epoch"));
}

#[test]
fn only_errors_begin_with_the_name_of_the_program() {
    let _world = virtual_time();
    let node = filled();
    let copied = command(&node, "cp shop/docs/a.txt shop/c", 0);
    assert_eq!(copied.said, "copied 1 file (5 bytes)\n");
    for (line, code) in [("cp shop/docs/b.txt shop/c", 4), ("ls none", 3)] {
        assert!(command(&node, line, code).said.starts_with("gossip-cdn: "));
    }
}

#[test]
fn the_name_of_a_key_or_a_link_stands_for_its_id_unless_it_is_ambiguous() {
    let _world = virtual_time();
    let node = filled();
    let id = command(&node, "key create app --json", 0).json()["id"].clone();
    let id = id.as_str().unwrap();
    let verdict = command(&node, "key explain app s3:GetObject shop/a", 0);
    assert!(verdict.text().starts_with("allowed"));
    command(&node, "key rotate app", 0);
    assert!(command(&node, "key revoke app", 2).said.contains(id));

    // A key that is named after the id of another one does not take its place.
    command(&node, &format!("key create {id}"), 0);
    command(&node, &format!("key revoke {id}"), 0);
    command(&node, "key revoke app", 0);
    let keys = command(&node, "key ls --json", 0).json();
    let names = keys["keys"]
        .as_array()
        .unwrap()
        .iter()
        .map(|key| &key["name"]);
    assert!(names.clone().any(|name| name == id) && names.clone().all(|name| name != "app"));

    for name in ["anna", "twin", "twin"] {
        command(&node, &format!("share shop/docs/ --name {name}"), 0);
    }
    command(&node, "share revoke twin", 2);
    command(&node, "share revoke anna", 0);
    command(&node, "share revoke anna", 3);
    assert_eq!(command(&node, "share ls", 0).lines().len(), 1 + 2);
}

#[test]
fn drain_takes_the_name_of_another_node() {
    let _world = virtual_time();
    let mut network = Network::of(2);
    network.add(&["--name", "node3"]);
    let first = &network.nodes[0];
    eventually("the name is known", || {
        command(first, "member ls", 0).text().contains("node3")
    });
    command(first, "data settings copies=2", 0);
    let draining = || {
        let nodes = network.nodes.iter();
        Vec::from_iter(nodes.map(|node| node.get("/-/placement").json()["draining"] == true))
    };
    command(first, "member drain node3", 0);
    assert_eq!(draining(), [false, false, true]);
    command(first, "member drain node3 --undo", 0);
    assert_eq!(draining(), [false; 3]);
    command(first, "member drain node4", 3);
}
