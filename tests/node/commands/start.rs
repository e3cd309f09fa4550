//! Tests what a node prints when it starts, and to whom it shows the names of the nodes.

use std::fs::File;

use gossip_cdn_cluster::{Node, Server, bootstrap, eventually, node_command};

#[test]
fn a_node_prints_a_few_lines_with_its_console_its_folder_and_the_names_of_its_peers() {
    let (bootstrap, folder) = bootstrap();
    let start = |name: &str| {
        let mut command = node_command();
        command.args([
            "node",
            "--listen",
            "127.0.0.1:0",
            "--name",
            name,
            "--bootstrap",
            &bootstrap.url,
        ]);
        command.arg("--data").arg(folder.path().join(name));
        command
    };
    let peer = Server::start(&mut start("attic"));

    let log = folder.path().join("output");
    let output = File::create(&log).unwrap();
    let mut child = start("cellar")
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .spawn()
        .unwrap();
    let _running = gossip_cdn_cluster::overtime::Running::new(&child);
    let read = || std::fs::read_to_string(&log).unwrap();
    let meeting = format!("met the peer attic at {}", peer.url);
    let has_met = std::panic::catch_unwind(|| {
        eventually("the node names its peer", || read().contains(&meeting))
    });
    child.kill().unwrap();
    child.wait().unwrap();

    let text = read();
    assert!(has_met.is_ok(), "{text}");
    assert!(text.contains("console  http://127.0.0.1:"), "{text}");
    assert!(
        text.contains(&format!(
            "data     {}",
            folder.path().join("cellar").display()
        )),
        "{text}"
    );
    assert!(
        text.lines().count() <= 10 && !text.contains("actix"),
        "{text}"
    );
}

#[test]
fn the_reader_of_a_public_blob_does_not_learn_the_names_of_the_nodes() {
    let node = Node::locked_with(&["--name", "attic"]);
    let link = node.write("/a.txt?public", b"a").text();
    let versions = format!(
        "/blobs/{}/versions",
        node.guid_of(link.trim().strip_prefix(&node.server.url).unwrap())
    );
    eventually("a client with the read right sees the name", || {
        node.read(&versions).json()["names"][node.id()] == "attic"
    });
    assert_eq!(node.get(&versions).json()["names"][node.id()], node.id());
}
