//! Starts `gossip-cdn demo` on free ports, and runs the commands that control it.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use serde_json::Value;

use crate::overtime::Running;
use crate::{Answer, node_command, send};

/// A running demo. It is killed when this value is dropped.
pub struct Demo {
    child: Child,
    _running: Running,
    output: BufReader<ChildStdout>,
    /// The base URL of its console.
    pub console: String,
    /// The base URL of its bootstrap node.
    pub bootstrap: String,
    /// The base URLs of the nodes with which it has started.
    pub nodes: Vec<String>,
}

impl Demo {
    /// Starts a demo with its data in that folder, and reads the addresses that it prints.
    pub fn start(data: &Path, flags: &[&str]) -> Self {
        let mut command = node_command();
        command
            .args(["demo", "--base-port", "0", "--data"])
            .arg(data)
            .args(flags);
        Self::start_with(&mut command)
    }

    /// Starts a demo with that command, and reads the addresses that it prints.
    pub fn start_with(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let running = Running::new(&child);
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let table = output
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .skip(2)
            .take_while(|line| !line.is_empty());
        let mut urls: Vec<String> = table
            .map(|line| line.split_whitespace().nth(1).unwrap().to_owned())
            .collect();
        let bootstrap = urls.pop().expect("the demo has started");
        let console = urls.remove(0);
        Self {
            child,
            _running: running,
            output,
            console,
            bootstrap,
            nodes: urls,
        }
    }

    /// Sends a `GET` to the node at that position.
    pub fn get(&self, node: usize, path: &str) -> Answer {
        send("GET", &format!("{}{path}", self.nodes[node]), &[], None)
    }

    /// Sends a `PUT` to the node at that position.
    pub fn put(&self, node: usize, path: &str, body: &[u8]) -> Answer {
        send(
            "PUT",
            &format!("{}{path}", self.nodes[node]),
            &[],
            Some(body),
        )
    }

    /// What the console knows.
    pub fn state(&self) -> Value {
        send("GET", &format!("{}/-/demo", self.console), &[], None).json()
    }

    /// Runs `gossip-cdn demo` with these words, such as `cut node-3`.
    pub fn try_control(&self, words: &str) -> Output {
        node_command()
            .arg("demo")
            .args(words.split(' '))
            .args(["--console", &self.console])
            .output()
            .unwrap()
    }

    /// Like [`Self::try_control`] for a command that must succeed. Returns what it has printed.
    pub fn control(&self, words: &str) -> String {
        let output = self.try_control(words);
        assert!(
            output.status.success(),
            "demo {words}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Sends Ctrl-C, waits for a clean exit, and returns what the demo has printed after its
    /// addresses.
    pub fn interrupt(mut self) -> String {
        assert!(
            Command::new("kill")
                .args(["-INT", &self.child.id().to_string()])
                .status()
                .unwrap()
                .success()
        );
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        rest
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
