//! An open network: a bootstrap node, and nodes that have all met.

use tempfile::TempDir;

use crate::{Node, PATIENCE, Server, bootstrap_command, eventually, within};

/// Starts a bootstrap node. Its folder is removed when the second value is dropped.
pub fn bootstrap() -> (Server, TempDir) {
    let folder = TempDir::new().unwrap();
    let server = Server::start(
        bootstrap_command()
            .args(["--listen", "127.0.0.1:0", "--data"])
            .arg(folder.path().join("data")),
    );
    (server, folder)
}

/// A network: a bootstrap node and nodes that have all met.
pub struct Network {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The bootstrap node.
    pub bootstrap: Server,
    _folder: TempDir,
}

impl Network {
    /// Starts it and waits until every node knows every other. Every node keeps every blob.
    pub fn of(count: usize) -> Self {
        Self::begun(count, if count > 3 { &["--copies", "all"] } else { &[] })
    }

    /// Starts a network with the default number of copies, and waits until every node knows every
    /// other.
    pub fn founded(count: usize) -> Self {
        Self::begun(count, &[])
    }

    /// Starts a network with the default number of copies, and waits until every node votes.
    pub fn voting(count: usize) -> Self {
        let network = Self::founded(count);
        eventually("all nodes vote", || {
            network.nodes.iter().all(|node| {
                node.voters().len() == count && node.get("/readyz?strong").status == 200
            })
        });
        network
    }

    fn begun(count: usize, flags: &[&str]) -> Self {
        let (bootstrap, folder) = bootstrap();
        // The first node founds the message history, because the bootstrap node would take ten
        // seconds to name it.
        let flags: Vec<&str> = ["--bootstrap", &bootstrap.url, "--found"]
            .into_iter()
            .chain(flags.iter().copied())
            .collect();
        let first = Node::start(&flags);
        let nodes: Vec<Node> = std::iter::once(first)
            .chain((1..count).map(|_| Node::joined(&bootstrap)))
            .collect();
        for node in &nodes {
            // Every two seconds a node calls one that it has not met, so two dozen nodes take a
            // while.
            within(4 * PATIENCE, "every node has met every other", || {
                node.status()["live_members"] == count
            });
        }
        Self {
            nodes,
            bootstrap,
            _folder: folder,
        }
    }

    /// A network that keeps so many copies. Its nodes give these spaces, and all know that of each
    /// other.
    pub fn placed(copies: usize, spaces: &[u64]) -> Self {
        let (bootstrap, folder) = bootstrap();
        let mut network = Self {
            nodes: Vec::new(),
            bootstrap,
            _folder: folder,
        };
        network.add(&[
            "--found",
            "--copies",
            &copies.to_string(),
            "--space",
            &spaces[0].to_string(),
        ]);
        for space in &spaces[1..] {
            network.add(&["--space", &space.to_string()]);
        }
        let knows_all = |node: &Node| {
            node.placement("nodes").as_array().unwrap().len() == spaces.len()
                && node.status()["live_members"] == spaces.len()
        };
        eventually("every node has every offer", || {
            network.nodes.iter().all(knows_all)
        });
        // Until three nodes vote, the network cannot write without the first.
        eventually("enough nodes vote", || {
            network
                .nodes
                .iter()
                .all(|node| node.voters().len() >= spaces.len().min(3))
        });
        network
    }

    /// Starts one more node, with these flags.
    pub fn add(&mut self, flags: &[&str]) {
        self.nodes.push(Node::start(
            &[&["--bootstrap", &self.bootstrap.url], flags].concat(),
        ));
    }

    /// The sum of a number in `/-/placement` over all nodes.
    pub fn total(&self, name: &str) -> u64 {
        self.nodes
            .iter()
            .map(|node| node.placement(name).as_u64().unwrap())
            .sum()
    }

    /// Waits until all nodes have the same records.
    pub fn converge(&self) {
        eventually("all roots are equal", || {
            self.nodes
                .iter()
                .all(|node| node.root() == self.nodes[0].root())
        });
    }
}

/// How many members a node believes alive, itself included.
pub fn alive(node: &Node) -> usize {
    let members = node.read("/-/members").json();
    members["members"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|member| member["state"] == "alive")
        .count()
}
