//! Tests what all commands share: exit codes, help and completions.

use std::io::Write;
use std::process::{Command, Stdio};

use gossip_cdn_cluster::{Node, eventually, noise};

use super::cli::{UNKNOWN, at, command, ended, file, run, uploaded};
use super::middleman::{Hold, Middleman};

#[test]
fn the_exit_code_says_how_it_went() {
    let mut node = Node::alone();
    let (_folder, path) = file("a.txt", b"a");
    run(at(&node), &["put", &path]).expect(0);
    run(at(&node), &["put", "/does/not/exist"]).expect(1);
    for wrong in [
        &["fly"][..],
        &["get"],
        &["get", "x"],
        &["put", "-", "-"],
        &["ls", "--node", "ftp://x"],
        &["put", &path, "--copies", "0"],
    ] {
        run(at(&node), wrong).expect(2);
    }
    for command in ["get", "rm", "versions", "holders"] {
        run(at(&node), &[command, UNKNOWN]).expect(3);
    }
    let id = uploaded(&node, "b.txt", b"b");
    run(at(&node), &["rm", &id]).expect(0);
    for command in ["get", "rm", "holders"] {
        run(at(&node), &[command, &id]).expect(3);
    }
    run(at(&node), &["versions", &id]).expect(0);

    let id = uploaded(&node, "big.bin", &noise(12 << 20, 1));
    let slow = Middleman::start(&node, Hold::After(4 << 20));
    let getting = command(&slow.url, &["get", &id])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    eventually("it is in the middle", || slow.is_holding());
    assert_eq!(
        node.put(&format!("/blobs/{id}"), &noise(12 << 20, 2))
            .status,
        200
    );
    slow.cut();
    let conflict = ended(getting).expect(4);
    assert!(conflict.said.contains("replaced"), "{}", conflict.said);

    node.server.kill();
    for arguments in [
        &["get", UNKNOWN][..],
        &["put", &path],
        &["ls"],
        &["rm", UNKNOWN],
        &["status"],
        &["members"],
        &["forget", UNKNOWN],
    ] {
        run(at(&node), arguments).expect(5);
    }
}

#[test]
fn the_help_of_every_command_has_an_example_and_every_shell_its_completions() {
    let nowhere = "http://127.0.0.1:1";
    let commands = [
        "node",
        "demo",
        "put",
        "get",
        "ls",
        "rm",
        "cp",
        "site",
        "status",
        "setup",
        "member",
        "data",
        "doctor",
        "completions",
    ];
    let overview = run(nowhere, &["--help"]).expect(0);
    for command in commands {
        assert!(
            overview
                .lines()
                .iter()
                .any(|line| line.trim_start().starts_with(command)),
            "{command} in {}",
            overview.text()
        );
        for flag in ["--help", "-h"] {
            let help = run(nowhere, &[command, flag]).expect(0);
            assert!(
                help.text()
                    .contains(&format!("Example: gossip-cdn {command}")),
                "{}",
                help.text()
            );
        }
    }
    let version = run(nowhere, &["--version"]).expect(0);
    assert_eq!(
        version.text().trim(),
        concat!("gossip-cdn ", env!("CARGO_PKG_VERSION"))
    );
    for shell in ["bash", "zsh", "fish"] {
        let script = run(nowhere, &["completions", shell]).expect(0);
        assert!(
            commands
                .iter()
                .all(|command| script.text().contains(command)),
            "{shell}"
        );
    }
    let script = run(nowhere, &["completions", "bash"]).expect(0);
    let mut bash = Command::new("bash")
        .arg("-n")
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    bash.stdin.take().unwrap().write_all(&script.out).unwrap();
    assert!(bash.wait().unwrap().success(), "bash reads its completions");
}
