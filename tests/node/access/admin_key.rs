//! Tests the admin key: who can read it, and that the command line sends it only to the node that
//! wrote it.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::{Arc, Mutex};

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Node, ROOT, eventually, send};
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::thread;
use serde_json::json;

use crate::api::expected::GUID;
use crate::commands::cli::{at, run, run_with};
use crate::commands::middleman::{Hold, Middleman};
use crate::virtual_time;

#[test]
fn a_local_client_needs_a_key_and_only_the_admin_key_gets_the_network_secret() {
    let _world = virtual_time();
    let node = Node::locked_with(&["--public-url", "https://files.example.org"]);
    let expel = format!("/-/members/{GUID}/expel");
    for path in [
        "/-/secret",
        "/-/keys",
        "/-/invitations",
        "/-/owners/ada/expel",
        &expel,
        "/-/placement?copies=1",
    ] {
        node.post_with(path, &[], b"").problem(401);
    }
    for key in [ROOT, &node.issue(&["admin"])] {
        let refused = run_with(at(&node), &[("GOSSIP_CDN_KEY", key)], &["secret"]).expect(1);
        assert!(
            refused.said.contains("Only the admin key") && refused.text().is_empty(),
            "{refused:?}"
        );
    }
    for url in [at(&node), &at(&node).replace("127.0.0.1", "localhost")] {
        assert!(
            run(url, &["secret"])
                .expect(0)
                .text()
                .contains(&node.secret())
        );
    }
    assert!(
        run(at(&node), &["invite"])
            .expect(0)
            .text()
            .contains("--join")
    );

    // A request through an HTTP proxy on this machine looks like this one.
    node.get("/-/admin-key").problem(404);
    let located = send(
        "GET",
        &format!("{}/-/admin-key", Voice::new([1; 32]).to(&node)),
        &[],
        None,
    );
    assert_eq!(located.json(), json!({"file": node.data.join("admin-key")}));
}

#[test]
fn the_key_outlasts_a_restart_unless_others_could_read_it_or_the_tls_key_is_new() {
    let _world = virtual_time();
    let mut node = Node::start(&["--closed"]);
    let file = node.data.join("admin-key");
    let first = node.admin_key();
    node.server.kill();
    node.restart();
    assert_eq!(node.admin_key(), first);

    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    node.server.kill();
    node.restart();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    node.ask(&first, "POST", "/-/secret").problem(401);

    node.server.kill();
    node.restart_with(&["--new-key"]);
    run(at(&node), &["secret"]).expect(0);
}

#[test]
fn the_key_still_works_after_the_node_has_replaced_its_tls_key_while_running() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let mut member = founder.add_member(&[]);
    let folder = tempfile::tempdir().unwrap();
    assert!(member.server.terminate().success());
    let data = folder.path().join("data");
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(&member.data)
            .arg(&data)
            .status()
            .unwrap()
            .success()
    );
    member.restart();
    let copy = Node::start_in(&data, &[]);
    eventually("one of the two takes a new key", || {
        member.status()["id"] != copy.status()["id"]
    });
    for node in [&member, &copy] {
        run(at(node), &["status"]).expect(0);
    }
}

#[test]
fn the_key_travels_encrypted_and_links_stay_plain_http() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]);
    let folder = tempfile::tempdir().unwrap();
    let relay = Middleman::start(&node, Hold::Never);
    let key = node.admin_key();
    for n in 0..30 {
        std::fs::write(folder.path().join(format!("{n}.txt")), "x").unwrap();
    }
    for variables in [&[][..], &[("GOSSIP_CDN_KEY", key.as_str())]] {
        let put = run_with(
            &relay.url,
            variables,
            &["put", folder.path().to_str().unwrap()],
        )
        .expect(0);
        assert_eq!(put.lines().len(), 30);
        assert_eq!(
            node.get(put.lines()[0].strip_prefix(&relay.url).unwrap())
                .text(),
            "x"
        );
    }
    let heard = relay.requested();
    assert!(!heard.contains(key.split_once(':').unwrap().1) && !heard.contains("/blobs"));
    // Each command makes a handshake, and an unknown address gets only twenty in five seconds.
    for _ in 0..25 {
        run(at(&node), &["key", "ls"]).expect(0);
    }
}

#[test]
fn an_impostor_that_names_the_file_of_a_real_node_gets_nothing() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]);
    let heard = Arc::new(Mutex::new(String::new()));
    let url = impostor(
        json!({"file": node.data.join("admin-key")}).to_string(),
        Arc::clone(&heard),
    );
    let key = node.admin_key();
    for (variables, code) in [(&[][..], 1), (&[("GOSSIP_CDN_KEY", key.as_str())], 5)] {
        let refused = run_with(&url, variables, &["key", "ls"]).expect(code);
        assert!(
            refused.said.contains("is not the node that wrote"),
            "{}",
            refused.said
        );
    }
    let heard = heard.lock().unwrap();
    assert!(
        heard.contains("get /-/admin-key") && !heard.contains("authorization"),
        "{heard}"
    );
}

/// Starts a server that acts like a locked node, with plain HTTP and the TLS of nodes on one port.
/// It answers the request for the admin key's file with `located`, and records all requests.
/// Returns its base URL.
fn impostor(located: String, heard: Arc<Mutex<String>>) -> String {
    let plain = serve(move |mut client| {
        let lines = BufReader::new(&client).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()))
            .join("\n")
            .to_lowercase();
        heard.lock().unwrap().push_str(&head);
        let (status, body) = if head.starts_with("get /-/admin-key") {
            (200, located.as_str())
        } else {
            (401, "")
        };
        let fields = "WWW-Authenticate: Basic realm=\"gossip-cdn\"\r\nConnection: close";
        write!(
            client,
            "HTTP/1.1 {status} -\r\n{fields}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    });
    let secure = Voice::new([2; 32]).before(&plain).replace("http://", "");
    let both = serve(move |mut client| {
        let mut first = [0];
        client.peek(&mut first)?;
        let mut server = TcpStream::connect(if first[0].is_ascii_uppercase() {
            &plain
        } else {
            &secure
        })?;
        let mut from = client.try_clone()?;
        let mut to = server.try_clone()?;
        thread::spawn(move || io::copy(&mut from, &mut to));
        io::copy(&mut server, &mut client).map(drop)
    });
    format!("http://{both}")
}

/// Handles each connection to a free port in a thread of its own. Returns the address.
fn serve(handle: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let handle = handle.clone();
            thread::spawn(move || handle(client));
        }
    });
    address
}
