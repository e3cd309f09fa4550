//! Tests that admin routes require a credential even from local clients, because requests through a proxy often look
//! local.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use gossip_cdn_cluster::{Node, node_binary, send};

use crate::access::closed::{ELSEWHERE, run};
use crate::api::expected::GUID;

#[test]
fn a_local_client_without_a_credential_gets_neither_the_key_nor_any_other_admin_route() {
    for flags in [&["--closed"][..], &["--closed", "--private"], &["--closed", "--open-clients"]] {
        let node = Node::start(flags);
        let posts =
            ["/key/backup", "/tokens", "/invitations", "/owners/ada/expel", &format!("/members/{GUID}/expel"), "/-/placement?copies=1"];
        for path in posts {
            assert!(node.post_with(path, &[], b"").problem(401).contains("admin-token"), "{path}");
        }
        node.get("/tokens").problem(401);
        node.delete("/tokens/0123456789abcdef").problem(401);
        node.delete(&format!("/members/{GUID}")).problem(401);
        assert_eq!(node.ask(&node.admin_key(), "POST", "/key/backup").status, 200);
    }
}

#[test]
fn only_the_user_of_the_node_reads_the_token_and_it_expires_when_the_node_stops() {
    let mut node = Node::start(&["--closed"]);
    let (file, before) = (node.data.join("admin-token"), node.admin_key());
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    node.server.kill();
    node.restart();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    node.ask(&before, "POST", "/key/backup").problem(401);
    assert_eq!(node.get("/-/admin-token").json(), serde_json::json!({"file": file}));
    send("GET", &node.url("/-/admin-token"), &[ELSEWHERE], None).problem(404);
}

#[test]
fn the_command_line_finds_the_token_under_any_local_name_of_the_node() {
    let mut node = Node::start(&["--closed", "--public-url", "https://files.example.org"]);
    assert!(!run(&node, &["key", "backup"]).trim().is_empty());
    node.server.url = node.server.url.replace("127.0.0.1", "localhost");
    assert!(run(&node, &["invite"]).contains("--join"));
}

#[test]
fn the_command_line_does_not_send_the_token_to_another_server_that_names_its_file() {
    let (node, impostor) = (Node::start(&["--closed"]), TcpListener::bind("127.0.0.1:0").unwrap());
    let (located, url) = (node.get("/-/admin-token").text(), format!("http://{}", impostor.local_addr().unwrap()));
    let heard = std::thread::spawn(move || {
        let answer = |(mut connection, _): (std::net::TcpStream, _)| {
            let head: Vec<_> = BufReader::new(&connection).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            write!(connection, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{located}", located.len()).unwrap();
            head.join("\n").to_lowercase()
        };
        [(); 2].map(|()| answer(impostor.accept().unwrap()))
    });
    Command::new(node_binary()).args(["tokens", "--node", &url]).output().unwrap();
    let [first, second] = heard.join().unwrap();
    assert!(first.starts_with("get /-/admin-token") && second.starts_with("get /tokens"), "{first}\n{second}");
    assert!(!second.contains("authorization"), "{second}");
}
