//! Tests nodes that have a network namespace of their own, as they would have on another machine.

use std::process::Command;

use gossip_cdn_cluster::demo::Demo;
use gossip_cdn_cluster::{Server, eventually, isolate, node_binary, noise, refusal};

use crate::access::closed::invitation_in;
use crate::access::locking::AWS;

/// The binary with these arguments, in the network namespace of a server.
fn beside(server: &Server, arguments: &[&str]) -> Command {
    let mut command = Command::new("nsenter");
    isolate(&mut command)
        .args(["--net", "--target", &server.pid().to_string()])
        .arg(node_binary())
        .args(arguments);
    command
}

/// A node on a machine of its own, after that shell command has set up the network.
fn on_new_machine(setup: &str, flags: &[&str]) -> Server {
    let mut command = Command::new("unshare");
    isolate(&mut command).args([
        "--net",
        "sh",
        "-ec",
        &format!(r#"ip link set lo up; {setup}; exec "$@""#),
        "sh",
    ]);
    Server::start(
        command
            .arg(node_binary())
            .args(["node", "--log", "warn"])
            .args(flags),
    )
}

/// Applies firewall rules in the network namespace of a server.
fn nft(server: &Server, rules: &str) {
    let mut command = Command::new("nsenter");
    command.env(
        "PATH",
        format!("{}:/usr/sbin", std::env::var("PATH").unwrap()),
    );
    assert!(
        command
            .args(["--net", "--target", &server.pid().to_string(), "nft", rules])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn a_node_that_joins_another_machine_is_reachable_without_listen_and_refuses_loopback() {
    let folder = tempfile::tempdir().unwrap();
    let [first, second, third] =
        ["first", "second", "third"].map(|name| folder.path().join(name).display().to_string());
    let link = |name: &str, host: u8| {
        format!("ip address add 10.8.0.{host}/24 dev {name}; ip link set {name} up")
    };
    let setup = format!(
        "ip link add near type veth peer name far; {}",
        link("near", 1)
    );
    let founder = on_new_machine(
        &setup,
        &["--closed", "--listen", "10.8.0.1:7701", "--data", &first],
    );
    let ask = |command: &str| {
        String::from_utf8(
            beside(&founder, &[command, "--node", "http://10.8.0.1:7701"])
                .output()
                .unwrap()
                .stdout,
        )
        .unwrap()
    };
    let printed = ask("invite");
    let invitation = invitation_in(&printed);

    // This node only keeps the second machine's namespace alive.
    let setup = format!(
        "nsenter --net --target {} ip link set far netns $$; {}",
        founder.pid(),
        link("far", 2)
    );
    let machine = on_new_machine(
        &setup,
        &[
            "--no-bootstrap",
            "--listen",
            "127.0.0.1:0",
            "--data",
            &third,
        ],
    );
    let node = |flags: &[&str]| {
        beside(
            &machine,
            &[&["node", "--log", "warn", "--data", &second], flags].concat(),
        )
    };
    for join in [&["--join", invitation][..], &[]] {
        for loopback in [
            ["--listen", "127.0.0.1:7701"],
            ["--advertise", "http://localhost:7701"],
        ] {
            let error = refusal(node(&[join, &loopback].concat()).env("GOSSIP_CDN_LOG", "error"));
            assert!(
                error.contains(loopback[0]) && error.contains("http://10.8.0.1:7701"),
                "{error}"
            );
        }
        let mut joined = Server::start(&mut node(join));
        let has_state = |state: &str| {
            ask("members")
                .lines()
                .any(|line| line.contains("http://10.8.0.2:7701") && line.contains(state))
        };
        eventually("the founder knows its address", || has_state("alive"));
        let doctor = beside(&founder, &["doctor", "--node", "http://10.8.0.2:7701"])
            .output()
            .unwrap();
        assert!(
            String::from_utf8_lossy(&doctor.stdout).contains("http://10.8.0.2:7701 is reachable"),
            "{doctor:?}"
        );
        joined.terminate();
        eventually("it has left", || has_state("left"));
    }
}

#[test]
fn a_node_with_files_stays_out_of_a_demo_and_a_new_one_joins_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    // This node has a bucket, and runs before the demo does.
    let early = on_new_machine(
        "true",
        &["--listen", "127.0.0.1:7711", "--data", &path("early")],
    );
    let curl = |port: u16, path: &str, flags: &[&str]| {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &early.pid().to_string(), "curl", "-sf"]);
        let output = command
            .args(flags)
            .arg(format!("http://127.0.0.1:{port}{path}"))
            .output();
        let output = output.unwrap();
        output
            .status
            .success()
            .then(|| String::from_utf8(output.stdout).unwrap())
    };
    let put = |port: u16, path: &str| curl(port, path, &["-X", "PUT", "-d", "own"]).is_some();
    let status = |port: u16| -> serde_json::Value {
        serde_json::from_str(&curl(port, "/-/status", &[]).unwrap_or("null".into())).unwrap()
    };
    let start = |port: u16, flags: &[&str]| {
        let [listen, data] = [format!("127.0.0.1:{port}"), path(&port.to_string())];
        let arguments = [
            "node", "--log", "warn", "--listen", &listen, "--data", &data,
        ];
        Server::start(beside(&early, &arguments).args(flags))
    };
    eventually("it has a bucket", || put(7711, "/app/file"));
    // This one has only a blob, and so no history.
    let mut late = start(7712, &["--no-bootstrap"]);
    assert!(put(7712, "/blob"));
    late.terminate();

    let mut command = beside(&early, &["demo", "--data", &path("demo")]);
    let demo = Demo::start_with(&mut command);
    eventually("the demo runs", || status(7701)["live_members"] == 3);
    let _others = [start(7712, &[]), start(7713, &[])];
    eventually("the new node has joined", || {
        status(7701)["live_members"] == 4
    });
    for port in [7711, 7712] {
        eventually("it has called the bootstrap node again", || {
            status(port)["uptime"].as_u64() > Some(12)
        });
        assert_eq!(status(port)["live_members"], 1);
    }

    drop(demo);
    assert!(put(7711, "/app/later") && put(7712, "/app/later"));
}

#[test]
fn nodes_on_two_machines_find_and_suspect_each_other_by_their_heartbeats() {
    let folder = tempfile::tempdir().unwrap();
    let start = |setup: &str, name: &str, host: u8| {
        let address = format!("10.8.0.{host}");
        let data = folder.path().join(name).display().to_string();
        on_new_machine(
            &format!("{setup}; ip address add {address}/24 dev {name}; ip link set {name} up"),
            &[
                "--no-bootstrap",
                "--cluster",
                "lan",
                "--lan",
                "--listen",
                "0.0.0.0:7701",
                "--advertise",
                &format!("http://{address}:7701"),
                "--data",
                &data,
            ],
        )
    };
    let first = start("ip link add near type veth peer name far", "near", 1);
    let take_link = format!(
        "nsenter --net --target {} ip link set far netns $$",
        first.pid()
    );
    let second = start(&take_link, "far", 2);
    // Whether a node has the other one as alive, or `None` if it does not know it.
    let is_alive = |at: &Server, other: &str| {
        let output = beside(at, &["members", "--node", "http://127.0.0.1:7701"])
            .output()
            .unwrap();
        let members = String::from_utf8(output.stdout).unwrap();
        let line = members.lines().find(|line| line.contains(other))?;
        Some(line.contains("alive"))
    };

    eventually("they know each other", || {
        is_alive(&first, "10.8.0.2:7701") == Some(true)
            && is_alive(&second, "10.8.0.1:7701") == Some(true)
    });
    second.signal("STOP");
    eventually("the node that stands still is suspected", || {
        is_alive(&first, "10.8.0.2:7701") == Some(false)
    });
}

#[test]
fn a_locked_node_starts_without_a_network_but_cannot_invite_until_it_has_an_address() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    isolate(&mut command)
        .args([
            "--net",
            "sh",
            "-ec",
            r#"ip link set lo up; exec "$@""#,
            "sh",
        ])
        .arg(node_binary());
    let server = Server::start(
        command
            .args([
                "node",
                "--log",
                "warn",
                "--listen",
                "0.0.0.0:7701",
                "--data",
            ])
            .arg(folder.path())
            .envs(AWS),
    );
    let mut command = Command::new("nsenter");
    isolate(&mut command)
        .args(["--net", "--target", &server.pid().to_string()])
        .arg(node_binary());
    let output = command.arg("invite").output().unwrap();
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("--advertise"),
        "{output:?}"
    );
}

#[test]
fn a_node_whose_links_drop_large_packets_is_unready_until_they_work_again() {
    let folder = tempfile::tempdir().unwrap();
    let data = |name: &str| folder.path().join(name).display().to_string();
    let link = |name: &str, host: u8| {
        format!("ip address add 10.8.0.{host}/24 dev {name}; ip link set {name} up")
    };
    let [one, two, far] = ["10.8.0.1:7701", "10.8.0.1:7702", "10.8.0.2:7701"];
    let setup = format!(
        "ip link add near type veth peer name far; {}",
        link("near", 1)
    );
    let founder = on_new_machine(
        &setup,
        &["--closed", "--listen", one, "--data", &data("one")],
    );
    let ask = |machine: &Server, command: &str, node: &str| {
        let output = beside(machine, &[command, "--node", &format!("http://{node}")])
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let invite = || {
        let printed = beside(&founder, &["invite", "--node", &format!("http://{one}")])
            .output()
            .unwrap()
            .stdout;
        invitation_in(str::from_utf8(&printed).unwrap()).to_owned()
    };
    let _second = Server::start(&mut beside(
        &founder,
        &[
            "node",
            "--log",
            "warn",
            "--listen",
            two,
            "--data",
            &data("two"),
            "--join",
            &invite(),
        ],
    ));
    let setup = format!(
        "nsenter --net --target {} ip link set far netns $$; {}",
        founder.pid(),
        link("far", 2)
    );
    let third = on_new_machine(
        &setup,
        &["--listen", far, "--data", &data("far"), "--join", &invite()],
    );
    eventually("all are ready and alive", || {
        ask(&third, "ready", far).0 && ask(&third, "members", far).1.matches("alive").count() == 3
    });

    let drop_large = |hook: &str, side: &str| {
        format!(
            "add chain inet hole {hook} {{ type filter hook {hook} priority 0; }}; add rule inet \
             hole {hook} {side} far meta length > 1420 drop"
        )
    };
    nft(
        &third,
        &format!(
            "add table inet hole; {}; {}",
            drop_large("input", "iifname"),
            drop_large("output", "oifname")
        ),
    );
    std::fs::write(folder.path().join("file"), noise(100_000, 1)).unwrap();
    beside(
        &founder,
        &["put", &data("file"), "--node", &format!("http://{one}")],
    )
    .output()
    .unwrap();
    eventually("it is unready", || {
        ask(&third, "ready", far).1.contains("drop large packets")
    });
    let (is_healthy, report) = ask(&third, "doctor", far);
    assert!(
        !is_healthy
            && report.contains(&format!(
                "between this node and http://{one}, http://{two}, but"
            )),
        "{report}"
    );
    eventually("the founder names the link", || {
        ask(&founder, "doctor", one)
            .1
            .contains(&format!("between this node and http://{far}, but"))
    });
    assert!(ask(&founder, "ready", one).0 && ask(&founder, "ready", two).0);

    nft(&third, "delete table inet hole");
    eventually("it is ready again", || ask(&third, "ready", far).0);
}
