//! Runs the client commands of the real binary, for the tests of all subjects.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use gossip_cdn_cluster::overtime::Running;
use gossip_cdn_cluster::{Node, PATIENCE, node_command};
use serde_json::Value;
use tempfile::TempDir;

/// The id of a blob that no node has, unless a test writes it.
pub(super) const UNKNOWN: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(super) code: i32,
    pub(super) out: Vec<u8>,
    pub(crate) said: String,
}

impl Ended {
    /// Asserts the exit code, and that a failure is explained.
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}", self.said);
        assert!(
            code == 0 || !self.said.is_empty() || !self.out.is_empty(),
            "it says why it failed"
        );
        self
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.out).unwrap()
    }

    pub(crate) fn lines(&self) -> Vec<&str> {
        self.text().lines().collect()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.out).unwrap_or_else(|fault| panic!("{fault}: {}", self.text()))
    }
}

/// A command for the node at `url`.
pub(crate) fn command(url: &str, arguments: &[&str]) -> Command {
    let mut command = node_command();
    command.args(arguments).env("GOSSIP_CDN_NODE", url);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

pub(crate) fn run(url: &str, arguments: &[&str]) -> Ended {
    ended(command(url, arguments).spawn().unwrap())
}

/// Runs a command with these environment variables.
pub(crate) fn run_with(url: &str, variables: &[(&str, &str)], arguments: &[&str]) -> Ended {
    ended(
        command(url, arguments)
            .envs(variables.iter().copied())
            .spawn()
            .unwrap(),
    )
}

pub(crate) fn ended(child: Child) -> Ended {
    let _running = Running::new(&child);
    let output = child.wait_with_output().unwrap();
    let code = output.status.code().expect("it was not killed");
    Ended {
        code,
        out: output.stdout,
        said: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs a command that reads `input`.
pub(crate) fn feed(url: &str, arguments: &[&str], input: &[u8]) -> Ended {
    feed_command(command(url, arguments), input)
}

pub(crate) fn feed_command(mut command: Command, input: &[u8]) -> Ended {
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let feeder = std::thread::spawn(move || stdin.write_all(&input));
    let done = ended(child);
    feeder.join().unwrap().unwrap();
    done
}

/// A command that keeps running, and the lines it prints.
pub(crate) struct Going {
    child: Child,
    lines: Receiver<String>,
}

impl Going {
    pub(crate) fn start(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let out = child.stdout.take().unwrap();
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let lines: Lines<BufReader<ChildStdout>> = BufReader::new(out).lines();
            for line in lines.map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Self { child, lines }
    }

    pub(crate) fn line(&self) -> String {
        self.lines.recv_timeout(PATIENCE).expect("a line comes")
    }
}

impl Drop for Going {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A node's URL.
pub(crate) fn at(node: &Node) -> &str {
    &node.server.url
}

/// A folder with the file `name` in it, and the file's path.
pub(crate) fn file(name: &str, bytes: &[u8]) -> (TempDir, String) {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    let path = text(&path);
    (folder, path)
}

pub(super) fn text(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

/// The id at the end of a link.
pub(super) fn id_of(link: &str) -> &str {
    link.rsplit_once("/blobs/")
        .unwrap()
        .1
        .split('/')
        .next()
        .unwrap()
}

/// Uploads bytes and returns the id.
pub(super) fn uploaded(node: &Node, name: &str, bytes: &[u8]) -> String {
    id_of(&node.upload(name, bytes)).to_owned()
}
