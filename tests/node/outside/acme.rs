//! Tests that a node obtains and renews its certificate through ACME, using a local Pebble server
//! and DNS server.

use std::fs::{self, File};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use gossip_cdn_cluster::peers::{Peers, await_whole, new_secret};
use gossip_cdn_cluster::{
    Node, ROOT, Server, Start, eventually, free_port, node_command, root_key_variables, send,
};
use serde_json::json;
use tempfile::TempDir;

use crate::access::closed::{self, invitation_in};
use crate::access::theft::{roll, with_both};
use crate::access::tls::{certify, curl};
use crate::sites::folder::{Folder, admin};

const NAME: &str = "cdn.example.test";

/// An authority, and the folder of a node that asks it.
struct Authority {
    folder: TempDir,
    processes: [Child; 2],
    directory: String,
    /// The port at which it checks a name, in the place of 443.
    checked: u16,
}

impl Authority {
    /// Starts one whose certificates last that many seconds.
    fn start(seconds: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let [certificate, key, config, root] =
            ["own.pem", "own.key", "pebble.json", "root.pem"].map(|name| folder.path().join(name));
        certify(&certificate, &key);
        // Pebble does not tell which port it got for 0.
        let [acme, management, names, checked] =
            [(); 4].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let settings = json!({"pebble": {
            "listenAddress": acme, "managementListenAddress": management, "certificate": certificate, "privateKey": key,
            "tlsPort": checked.port(), "certificateValidityPeriod": seconds,
        }});
        fs::write(&config, settings.to_string()).unwrap();
        let mut resolver = Command::new("pebble-challtestsrv");
        let mut pebble = Command::new("pebble");
        resolver.args([
            "-defaultIPv6=",
            "-http01=",
            "-https01=",
            "-tlsalpn01=",
            "-management=127.0.0.1:0",
            &format!("-dns01={names}"),
        ]);
        pebble
            .args(["-strict", &format!("-dnsserver={names}"), "-config"])
            .arg(config);
        pebble.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        let processes = [resolver, pebble].map(|mut command| {
            command
                .stdout(Stdio::null())
                .spawn()
                .expect("tests/run outside installs pebble")
        });
        let authority = Self {
            folder,
            processes,
            directory: format!("https://localhost:{}/dir", acme.port()),
            checked: checked.port(),
        };
        eventually("the authority listens", || {
            [acme, management, names]
                .iter()
                .all(|address| TcpStream::connect(address).is_ok())
        });
        fs::write(
            root,
            curl(
                &certificate,
                &[&format!("https://localhost:{}/roots/0", management.port())],
            )
            .unwrap(),
        )
        .unwrap();
        authority
    }

    fn stop(&mut self) {
        for process in &mut self.processes {
            drop(process.kill());
            drop(process.wait());
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts the node at that port, with an empty log.
    fn node(&self, port: u16) -> Server {
        Server::start(&mut self.command(port))
    }

    fn command(&self, port: u16) -> Command {
        let mut command = node_command();
        command.args([
            "node",
            "--no-bootstrap",
            "--log",
            "info",
            "--listen",
            &format!("127.0.0.1:{port}"),
        ]);
        command
            .args([
                "--tls-name",
                NAME,
                "--acme-directory",
                &self.directory,
                "--data",
            ])
            .arg(self.path("data"));
        command
            .env("SSL_CERT_FILE", self.path("own.pem"))
            .stderr(File::create(self.path("log")).unwrap());
        command
    }

    /// Starts a locked node that asks this authority.
    fn member(&self, more: &[&str]) -> Node {
        let flags = [&["--acme", "--acme-directory", &self.directory], more]
            .concat()
            .into_iter()
            .map(str::to_owned)
            .collect();
        Node::start_with(Start {
            flags,
            variables: self.trusted_beside(root_key_variables(ROOT)),
            ..Start::default()
        })
    }

    /// These variables, and the one that makes a node trust this authority.
    fn trusted_beside(&self, mut variables: Vec<(String, String)>) -> Vec<(String, String)> {
        variables.push((
            "SSL_CERT_FILE".to_owned(),
            self.path("own.pem").display().to_string(),
        ));
        variables
    }

    fn has_logged(&self, text: &str) -> bool {
        fs::read_to_string(self.path("log")).unwrap().contains(text)
    }

    /// The certificates that the node shows; `None` unless a client that trusts this authority is
    /// served.
    fn shown(&self, node: &Server) -> Option<String> {
        self.shown_for(node, NAME)
    }

    fn shown_for(&self, node: &Server, name: &str) -> Option<String> {
        let to = format!("::{}", node.authority());
        let url = format!("https://{name}/healthz");
        curl(
            &self.path("root.pem"),
            &[
                "--fail",
                "--noproxy",
                "*",
                "--connect-to",
                &to,
                "-o",
                "/dev/null",
                "-w",
                "%{certs}",
                &url,
            ],
        )
    }
}

/// The expiry of the node's certificate in its metrics, as Unix time.
fn expiry(node: &Server) -> u64 {
    let metrics = send("GET", &format!("{}/metrics", node.url), &[], None).text();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("gossip_cdn_certificate_expiry_timestamp_seconds "))
        .unwrap()
        .parse()
        .unwrap()
}

/// What `doctor` says after it has named the node's certificate as missing, if it does.
fn doctor_misses_a_certificate(node: &Server) -> Option<String> {
    let report = node_command()
        .args(["doctor", "--node", &node.url])
        .output()
        .unwrap()
        .stdout;
    let report = String::from_utf8(report).unwrap();
    let (_, rest) = report.split_once(&format!("{NAME} has no certificate yet"))?;
    Some(rest.to_owned())
}

impl Drop for Authority {
    fn drop(&mut self) {
        self.stop();
        eprintln!(
            "{}",
            fs::read_to_string(self.path("log")).unwrap_or_default()
        );
    }
}

#[test]
fn a_node_gets_a_certificate_replaces_a_damaged_one_and_restarts_without_the_authority() {
    let mut authority = Authority::start(90 * 24 * 3600);
    let certified = || {
        let node = authority.node(authority.checked);
        eventually("it has a certificate", || {
            authority.has_logged("got a certificate")
        });
        assert_eq!(
            (expiry(&node) - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs())
                .div_ceil(24 * 3600),
            90
        );
        assert_eq!(doctor_misses_a_certificate(&node), None);
        authority.shown(&node).unwrap()
    };
    let first = certified();
    let kept = fs::read_dir(authority.path("data/acme"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path()
        .join(format!("{NAME}.pem"));
    assert_eq!(kept.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(kept, "damaged").unwrap();
    let second = certified();
    assert_ne!(first, second);
    authority.stop();
    assert_eq!(authority.shown(&authority.node(0)), Some(second));
    assert!(!authority.has_logged("requesting a certificate"));
}

#[test]
fn a_certificate_is_renewed_while_the_node_runs() {
    let authority = Authority::start(12);
    let node = authority.node(authority.checked);
    let mut seen = std::collections::BTreeSet::new();
    eventually("clients have seen two valid certificates", || {
        seen.extend(authority.shown(&node));
        seen.len() == 2
    });
}

#[test]
fn a_node_that_gets_no_certificate_says_why_and_serves_plain_clients() {
    let mut authority = Authority::start(3600);
    for remedy in [
        "port 443 of that host must reach this node",
        "this machine trusts and can reach the certificate authority",
    ] {
        let node = authority.node(0);
        eventually(remedy, || authority.has_logged(remedy));
        assert_eq!(
            (
                authority.shown(&node),
                send("GET", &format!("{}/-/status", node.url), &[], None).status
            ),
            (None, 200)
        );
        assert_eq!(expiry(&node), 0);
        assert!(doctor_misses_a_certificate(&node).unwrap().contains(remedy));
        authority.stop();
    }
}

/// Passes the connections at a port to the nodes in turn, as DNS would, and skips those that are
/// down. It closes all connections until the returned function has been given the nodes.
fn rotate(port: u16) -> impl FnOnce(&[Node]) {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let (sender, added) = std::sync::mpsc::channel::<String>();
    std::thread::spawn(move || {
        let mut nodes = Vec::new();
        for (turn, client) in listener.incoming().map_while(Result::ok).enumerate() {
            nodes.extend(added.try_iter());
            let mut in_turn = nodes.iter().cycle().skip(turn).take(nodes.len());
            let Some(server) = in_turn.find_map(|node| TcpStream::connect(node).ok()) else {
                continue;
            };
            for (mut from, mut to) in [
                (client.try_clone().unwrap(), server.try_clone().unwrap()),
                (server, client),
            ] {
                std::thread::spawn(move || {
                    (
                        std::io::copy(&mut from, &mut to).ok(),
                        to.shutdown(Shutdown::Both).ok(),
                    )
                });
            }
        }
    });
    move |nodes| {
        nodes
            .iter()
            .for_each(|node| sender.send(node.server.authority().to_owned()).unwrap())
    }
}

#[test]
fn three_nodes_share_one_certificate_for_each_name_and_renew_it_while_one_is_down() {
    let authority = Authority::start(30);
    let names = ["a.example.test", "b.example.test"];
    let point_at = rotate(authority.checked);
    let mut nodes = vec![authority.member(&["--no-bootstrap"])];
    nodes.extend([(); 2].map(|()| authority.member(&["--join", &nodes[0].invitation()])));
    eventually("all nodes vote", || {
        nodes.iter().all(|node| node.voters().len() == 3)
    });
    point_at(&nodes);
    let folder = Folder::with(&[("healthz", "a page")]);
    admin(
        &nodes[0],
        &[
            "publish",
            folder.path(),
            "site",
            "--domain",
            names[0],
            "--domain",
            names[1],
        ],
    )
    .expect(0);
    // Each order has a certificate of its own, so a second order would show.
    let mut seen = std::collections::BTreeSet::new();
    let mut wait_for = |nodes: &[Node], count: usize| {
        eventually("all nodes show the same certificates", || {
            let shown: Vec<_> = nodes
                .iter()
                .map(|node| names.map(|name| authority.shown_for(&node.server, name)))
                .collect();
            seen.extend(shown.iter().flatten().flatten().cloned());
            seen.len() >= count
                && shown
                    .iter()
                    .all(|both| *both == shown[0] && both.iter().all(Option::is_some))
        });
        assert_eq!(seen.len(), count);
    };
    wait_for(&nodes, 2);
    let answer = nodes[1].get_with("/healthz?a", &[("host", names[0])]);
    assert_eq!(
        (answer.status, answer.header("location")),
        (308, "https://a.example.test/healthz?a")
    );
    // A purge gets its verdict instead, because applications follow no redirect.
    let host = [("host", names[0])];
    let answer = send("PURGE", &nodes[1].url("/a"), &host, None);
    assert!(answer.problem(403).contains("purge_from"));
    nodes.remove(0);
    wait_for(&nodes, 4);
}

#[test]
fn a_node_that_pauses_after_failed_orders_gets_the_certificates_of_a_newcomer() {
    let authority = Authority::start(3600);
    let point_at = rotate(authority.checked);
    // With several names, the first node is most likely the home of one, and the newcomer of
    // another.
    let names = ["a", "b", "c", "d", "e"].map(|label| format!("{label}.example.test"));
    let flags = Vec::from_iter(names.iter().flat_map(|name| ["--tls-name", name]));
    let mut command = authority.command(0);
    let first = Server::start(command.args(&flags).envs(root_key_variables(ROOT)));
    // The second pause is longer than a test waits for anything.
    for pause in ["retrying in 15 s", "retrying in 60 s"] {
        eventually(pause, || {
            names
                .iter()
                .all(|name| authority.has_logged(&format!("{pause} name=\"{name}\"")))
        });
    }
    let printed = String::from_utf8(
        node_command()
            .args(["invite", "--node", &first.url])
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let newcomer = [authority.member(&[&flags[..], &["--join", invitation_in(&printed)]].concat())];
    point_at(&newcomer);
    eventually("the first node has all certificates", || {
        names
            .iter()
            .all(|name| authority.shown_for(&first, name).is_some())
    });
}

/// The public key of the first certificate in curl's output.
fn public_key(certificates: &str, folder: &Path) -> Vec<u8> {
    fs::write(folder.join("shown.pem"), certificates).unwrap();
    let output = Command::new("openssl")
        .args(["x509", "-noout", "-pubkey", "-in"])
        .arg(folder.join("shown.pem"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[test]
fn an_expulsion_and_a_new_secret_each_give_the_sites_new_tls_keys() {
    let authority = Authority::start(90 * 24 * 3600);
    let old = Peers::of(3);
    let flags = ["--tls-name", NAME, "--acme-directory", &authority.directory];
    let start = |index| {
        Node::start_with(Start {
            variables: authority.trusted_beside(old.variables()),
            ..old.settings(index, &flags)
        })
    };
    let mut nodes = Vec::from([0, 1, 2].map(start));
    rotate(authority.checked)(&nodes);
    await_whole(&nodes);
    let shown_keys = |nodes: &[Node]| -> Vec<_> {
        nodes
            .iter()
            .filter_map(|node| authority.shown(&node.server))
            .map(|shown| public_key(&shown, authority.folder.path()))
            .collect()
    };
    let mut known = Vec::new();
    let mut await_new_key = |nodes: &[Node]| {
        let mut keys = Vec::new();
        eventually("all nodes show one new key", || {
            keys = shown_keys(nodes);
            keys.len() == nodes.len()
                && keys
                    .iter()
                    .all(|key| *key == keys[0] && !known.contains(key))
        });
        known.extend(keys.clone());
        keys
    };
    await_new_key(&nodes);

    let stolen = nodes[0].add_peer();
    closed::run(&nodes[0], &["member", "expel", stolen.id(), "--yes"]);
    await_new_key(&nodes);

    let new = Peers {
        secret: new_secret(),
        ..old.clone()
    };
    roll(&mut nodes, &authority.trusted_beside(with_both(&old, &new)));
    // This comes before the next restarts. If the only node with the new certificate were down when
    // the others ask for it, they would order a second one.
    let keys = await_new_key(&nodes);
    roll(&mut nodes, &authority.trusted_beside(new.variables()));
    eventually("all nodes still show that key", || {
        shown_keys(&nodes) == keys
    });
}

#[test]
fn the_printed_link_of_a_preview_opens_over_https() {
    let authority = Authority::start(90 * 24 * 3600);
    let start = Start {
        listen: format!("127.0.0.1:{}", authority.checked),
        flags: ["--acme", "--acme-directory", &authority.directory]
            .map(str::to_owned)
            .to_vec(),
        variables: authority.trusted_beside(root_key_variables(ROOT)),
        ..Start::default()
    };
    let node = Node::start_with(start);
    let draft = Folder::with(&[("index.html", "draft")]);
    let link = admin(
        &node,
        &[
            "publish",
            draft.path(),
            "site",
            "--preview",
            "pr-7",
            "--domain",
            "*.try.example.test",
        ],
    )
    .expect(0)
    .text()
    .to_owned();
    let to = format!("::{}", node.server.authority());
    let flags = [
        "--noproxy",
        "*",
        "--connect-to",
        &to,
        "--location",
        "-w",
        " %{scheme}",
        link.trim(),
    ];
    assert_eq!(
        curl(&authority.path("root.pem"), &flags)
            .unwrap()
            .to_lowercase(),
        "draft https"
    );
}
