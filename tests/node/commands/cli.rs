//! Runs the client commands, for the tests of all subjects: as child processes, or in virtual time
//! as simulated ones.

use std::cell::Cell;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};

use gossip_cdn_cluster::overtime::Running;
use gossip_cdn_cluster::{Node, PATIENCE, eventually, node_command, output_of, simulate};
use gossip_cdn_world::{Machine, Process, is_virtual};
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
    fn of(output: Output) -> Self {
        Self {
            code: output.status.code().expect("it was not killed"),
            out: output.stdout,
            said: String::from_utf8(output.stderr).unwrap(),
        }
    }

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
    command.args(arguments);
    if !url.is_empty() {
        command.env("GOSSIP_CDN_NODE", url);
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

pub(crate) fn run(url: &str, arguments: &[&str]) -> Ended {
    run_with(url, &[], arguments)
}

/// Runs a command with these environment variables.
pub(crate) fn run_with(url: &str, variables: &[(&str, &str)], arguments: &[&str]) -> Ended {
    let mut command = command(url, arguments);
    command.envs(variables.iter().copied());
    feed_command(command, &[])
}

/// Waits for a real child process.
pub(crate) fn ended(child: Child) -> Ended {
    let _running = Running::new(&child);
    Ended::of(child.wait_with_output().unwrap())
}

/// Runs a command that reads `input`.
pub(crate) fn feed(url: &str, arguments: &[&str], input: &[u8]) -> Ended {
    feed_command(command(url, arguments), input)
}

pub(crate) fn feed_command(mut command: Command, input: &[u8]) -> Ended {
    Ended::of(output_of(&mut command, input))
}

/// A command that keeps running, and the lines it prints. It is killed when this is dropped.
pub(crate) enum Going {
    Real {
        child: Child,
        lines: Receiver<String>,
    },
    Simulated {
        process: Process,
        lines_taken: Cell<usize>,
    },
}

impl Going {
    pub(crate) fn start(mut command: Command) -> Self {
        if is_virtual() {
            return Self::Simulated {
                process: simulate(&command, &Machine::of_test(), &[], None),
                lines_taken: Cell::new(0),
            };
        }
        let mut child = command.spawn().unwrap();
        let out = child.stdout.take().unwrap();
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Self::Real { child, lines }
    }

    /// Waits for the next line of its standard output.
    pub(crate) fn line(&self) -> String {
        match self {
            Self::Real { lines, .. } => lines.recv_timeout(PATIENCE).expect("a line comes"),
            Self::Simulated {
                process,
                lines_taken,
            } => {
                let index = lines_taken.replace(lines_taken.get() + 1);
                eventually("a line comes", || complete_line(process, index).is_some());
                complete_line(process, index).unwrap()
            }
        }
    }
}

/// Returns the line at `index` of the standard output, if the process has printed all of it.
fn complete_line(process: &Process, index: usize) -> Option<String> {
    let output = process.stdout();
    let text = String::from_utf8_lossy(&output);
    let line = text.split_inclusive('\n').nth(index)?;
    line.strip_suffix('\n').map(str::to_owned)
}

impl Drop for Going {
    fn drop(&mut self) {
        if let Self::Real { child, .. } = self {
            drop(child.kill());
            drop(child.wait());
        }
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
