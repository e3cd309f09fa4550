//! Tests the questions that commands ask on a terminal, which `script` provides.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use gossip_cdn_cluster::{Node, isolate, node_binary};

use crate::commands::cli::{Ended, at, ended, run};
use crate::sites::folder::Folder;

/// Starts a command on a terminal, and returns what it prints up to its first question mark.
fn start(node: &Node, arguments: &str) -> (Child, String) {
    let line = format!(
        "'{}' {arguments} --node {}",
        node_binary().display(),
        at(node)
    );
    let mut command = Command::new("script");
    isolate(&mut command).args(["-qec", &line, "/dev/null"]);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut question = Vec::new();
    BufReader::new(child.stdout.as_mut().unwrap())
        .read_until(b'?', &mut question)
        .unwrap();
    (child, String::from_utf8(question).unwrap())
}

fn answer(mut child: Child, text: &str) -> Ended {
    let mut keyboard = child.stdin.take().unwrap();
    writeln!(keyboard, "{text}").unwrap();
    ended(child)
}

#[test]
fn a_recursive_delete_says_how_much_it_will_remove_and_asks() {
    let node = Node::alone();
    node.put("/box/d/a", b"abc");
    node.put("/box/d/e/b", b"de");
    let folder = Folder::with(&[("new", "new")]);
    let before = node.root();
    for arguments in [
        "rm -r box/d",
        "bucket rm -r box",
        &format!("put {} --to box/d --delete", folder.path()),
    ] {
        let (child, question) = start(&node, arguments);
        assert!(
            question.contains("Delete 2 files (5 bytes) in box/"),
            "{question}"
        );
        answer(child, "").expect(2);
        assert_eq!(node.root(), before);
    }
    let (child, said) = start(&node, "rm -r box/d --yes");
    assert!(said.contains("deleted 2 files"), "{said}");
    ended(child).expect(0);
}

#[test]
fn put_asks_before_it_replaces_a_file_that_somebody_else_may_have_stored() {
    let node = Node::alone();
    node.put("/box/d/a", b"theirs");
    let folder = Folder::with(&[("a", "mine"), ("b", "new")]);
    let put = format!("put {} --to box/d", folder.path());
    let before = node.root();

    let (child, question) = start(&node, &put);
    assert!(question.contains("box/d/a exists"), "{question}");
    answer(child, "").expect(2);
    assert_eq!(node.root(), before);

    let (child, _) = start(&node, &put);
    answer(child, "y").expect(0);
    assert_eq!(node.get("/box/d/a").text(), "mine");
}

#[test]
fn files_that_are_added_or_replaced_after_the_question_are_not_deleted() {
    let node = Node::alone();
    for mode in ["strong", "eventual"] {
        run(
            at(&node),
            &["bucket", "create", mode, "--consistency", mode],
        )
        .expect(0);
        let [added, gone, replaced, same] =
            ["added", "gone", "replaced", "same"].map(|key| format!("/{mode}/{key}"));
        for path in [&gone, &replaced, &same] {
            node.put(path, b"old");
        }
        let (child, _) = start(&node, &format!("rm -r {mode}"));
        node.put(&added, b"new");
        node.put(&replaced, b"new");
        node.delete(&gone);
        assert!(answer(child, "y").expect(4).text().contains("kept 1 file"));
        assert_eq!(
            [added, replaced, same].map(|path| node.get(&path).status == 200),
            [true, true, false],
            "{mode}"
        );
    }
}

#[test]
fn the_trash_asks_before_it_erases_a_file_or_makes_one_public() {
    let node = Node::alone();
    node.put("/box/a", b"private");
    node.delete("/box/a");
    let (child, question) = start(&node, "trash empty box");
    assert!(question.contains("the trash of box for good"), "{question}");
    answer(child, "").expect(2);

    run(at(&node), &["bucket", "public", "box"]).expect(0);
    for (reply, code, status) in [("", 4, 410), ("y", 0, 200)] {
        let (child, question) = start(&node, "trash restore box");
        assert!(question.contains("box/a would become public"), "{question}");
        answer(child, reply).expect(code);
        assert_eq!(node.get("/box/a").status, status);
    }
}
