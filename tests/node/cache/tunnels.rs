//! Tests the tunnels for the protocols that a rule's `upgrades` names.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;

use gossip_cdn_cluster::{Node, PATIENCE, eventually, noise, send_raw};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;

use super::origin::{MIB, NAME, Origin, Step, node_with};
use crate::virtual_time;

const PROTOCOL: &str = "tailscale-control-protocol";
const RULES: &str = "[[rules]]\npath = '/tunnel/*'\nupgrades = ['tailscale-control-protocol']\n\
     [[rules]]\npath = '/tunnel/staff'\npassword = ['team:secret']\n";

/// Starts a node before an origin that accepts any upgrade, and then echoes all bytes. The step
/// counts the tunnels that have ended there.
fn echoing() -> (Node, Origin, Step) {
    let (ended, ends) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let protocol = match seen.path.as_str() {
            "/tunnel/declined" => String::new(),
            "/tunnel/other" => "h2c".to_owned(),
            _ => seen.header("upgrade"),
        };
        if protocol.is_empty() {
            return wire.respond(200, "", "no tunnel");
        }
        wire.send(format!(
            "HTTP/1.1 101 Switching\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n\r\n"
        ));
        io::copy(&mut &wire.0, &mut &wire.0).ok();
        ends.raise();
    });
    (node_with(&(origin.site() + RULES)), origin, ended)
}

/// Returns a request for an upgrade, without the empty line at its end.
fn offer(method: &str, path: &str, protocols: &str) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nhost: {NAME}\r\nconnection: upgrade\r\nupgrade: \
         {protocols}\r\n"
    )
}

/// Sends `bytes`, and returns the connection after the head of a 101.
fn open(node: &Node, bytes: &str) -> TcpStream {
    let mut socket = TcpStream::connect(node.server.authority()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(bytes.as_bytes()).unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).unwrap();
        head.push(byte[0].into());
    }
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    assert!(head.contains(&format!(": {PROTOCOL}\r\n")), "{head}");
    socket
}

#[test]
fn a_named_protocol_carries_both_ways_with_any_method_and_the_origin_is_offered_no_other() {
    let _world = virtual_time();
    let (node, origin, ended) = echoing();
    let cases = [
        ("POST", "content-length: 0\r\n\r\n", ""),
        ("GET", "\r\n", ""),
        ("PUT", "content-length: 2\r\n\r\n", "{}"),
    ];
    for (number, (method, rest, body)) in cases.into_iter().enumerate() {
        let head = offer(method, "/tunnel/a", &format!("h2c, {PROTOCOL}"));
        let mut socket = open(&node, &format!("{head}{rest}{body}early"));
        let mut writer = socket.try_clone().unwrap();
        let sending = thread::spawn(move || {
            writer.write_all(&noise(MIB, 1)).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        let mut echo = Vec::new();
        socket.read_to_end(&mut echo).unwrap();
        sending.join().unwrap();
        assert!(echo == [b"early".to_vec(), noise(MIB, 1)].concat());

        let seen = &origin.seen()[number];
        assert_eq!(
            (&*seen.method, &*seen.header("upgrade"), &*seen.body),
            (method, PROTOCOL, body.as_bytes())
        );
    }

    drop(open(
        &node,
        &(offer("POST", "/tunnel/a", PROTOCOL) + "\r\n"),
    ));
    eventually("each tunnel ends at the origin too", || ended.get() == 4);
}

#[test]
fn no_tunnel_opens_without_the_rule_the_guards_and_the_origin() {
    let _world = virtual_time();
    let (node, origin, _) = echoing();
    let ask = |request: String| send_raw(node.server.authority(), request.as_bytes());
    for (method, path, protocol, rest, status) in [
        ("POST", "/page", PROTOCOL, "", 200),
        ("GET", "/tunnel/a", "h2c", "", 200),
        ("POST", "/tunnel/staff", PROTOCOL, "", 401),
        ("POST", "/tunnel/other", PROTOCOL, "", 502),
        ("HEAD", "/tunnel/a", PROTOCOL, "", 400),
        (
            "PUT",
            "/tunnel/a",
            PROTOCOL,
            "content-length: 99999\r\n",
            400,
        ),
    ] {
        let answer = ask(format!("{}{rest}\r\n", offer(method, path, protocol)));
        let expected = format!("HTTP/1.1 {status}");
        assert!(answer.starts_with(&expected), "{path}: {answer}");
    }

    // What follows a declined offer is a request neither for the node nor for the origin.
    let next = format!("GET /hidden HTTP/1.1\r\nhost: {NAME}\r\n\r\n");
    let answer = ask(offer("POST", "/tunnel/declined", PROTOCOL) + "\r\n" + &next);
    assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
    let paths = Vec::from_iter(origin.seen().into_iter().map(|seen| seen.path));
    assert_eq!(
        paths,
        ["/page", "/tunnel/a", "/tunnel/other", "/tunnel/declined"]
    );
}
