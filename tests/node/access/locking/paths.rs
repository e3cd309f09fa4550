//! Tests that a node finds its data folder from any current folder, which takes real processes.

use std::fs;
use std::path::Path;
use std::process::Command;

use gossip_cdn_cluster::{Server, free_port, node_command, refusal};

/// The command of a node that is started in the folder `current`.
fn node_in(current: &Path, flags: &[&str]) -> Command {
    let mut command = node_command();
    command.current_dir(current);
    command.args(["node", "--log=off", "--no-bootstrap", "--workers=1"]);
    command.args(flags);
    command
}

/// Starts a node on a free port, stops it, and returns its id.
fn id_of(command: &mut Command) -> String {
    Server::start(command.arg("--listen=127.0.0.1:0"))
        .said
        .clone()
}

#[test]
fn a_path_counts_from_its_file_or_from_home_unless_its_old_meaning_has_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let [home, elsewhere] = ["home", "elsewhere"].map(|name| folder.path().join(name));
    fs::create_dir(&home).unwrap();
    fs::create_dir(&elsewhere).unwrap();
    fs::write(home.join("node.toml"), "data = 'cdn'").unwrap();
    let by_file = || id_of(node_in(&elsewhere, &["--config=~/node.toml"]).env("HOME", &home));
    let by_variable = |data: &str| {
        let mut command = node_in(&elsewhere, &[]);
        command.env("HOME", &home).env("GOSSIP_CDN_DATA", data);
        command
    };

    let id = by_file();
    assert_eq!(id_of(&mut by_variable("~/cdn")), id);
    for stray in ["\r", " "] {
        let error = refusal(&mut by_variable(&format!("~/cdn{stray}")));
        assert!(error.contains("control character"), "{error}");
    }
    assert!(refusal(by_variable("~/cdn").env_remove("HOME")).contains("HOME"));
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);

    // This is where release 0.1.0 has put the folders.
    fs::rename(home.join("cdn"), elsewhere.join("cdn")).unwrap();
    assert_eq!(by_file(), id);
    fs::create_dir(elsewhere.join("~")).unwrap();
    fs::rename(elsewhere.join("cdn"), elsewhere.join("~/cdn")).unwrap();
    assert_eq!(id_of(&mut by_variable("~/cdn")), id);
    assert!(!home.join("cdn").exists());
}

#[test]
fn another_port_founds_no_network_beside_the_folder_of_a_stopped_locked_node() {
    let folder = tempfile::tempdir().unwrap();
    let [first, second, third] = [(); 3].map(|()| free_port());
    let on_port = |port: u16, flags: &[&str]| {
        let mut command = node_in(folder.path(), flags);
        command.arg(format!("--listen=127.0.0.1:{port}"));
        command
    };
    let mut locked = Server::start(&mut on_port(first, &["--closed"]));
    // A node that runs has not moved.
    drop(Server::start(&mut on_port(second, &[])));
    locked.kill();

    let remedy = format!("--data gossip-cdn-data/node-{first}");
    for flags in [&[][..], &["--closed"]] {
        let error = refusal(&mut on_port(third, flags));
        assert!(error.contains(&remedy), "{error}");
    }
    let moved = Server::start(on_port(third, &[]).args(remedy.split(' ')));
    assert_eq!(moved.said, locked.said);
}
