//! The folder of a site, and the requests of its visitors.

use gossip_cdn_cluster::{Answer, Node, ROOT};
use tempfile::TempDir;

use crate::commands::cli::{Ended, at, run_with};

/// The host name of the bucket `site`.
pub const NAME: &str = "www.example.org";

pub struct Folder(TempDir);

impl Folder {
    /// A folder with these paths and texts.
    pub fn with(files: &[(&str, &str)]) -> Self {
        let folder = Self(TempDir::new().unwrap());
        files
            .iter()
            .for_each(|(path, text)| folder.write(path, text));
        folder
    }

    pub fn write(&self, path: &str, text: &str) {
        let file = self.0.path().join(path);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text).unwrap();
    }

    pub fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    /// Publishes it as `site`, under [`NAME`].
    pub fn publish(&self, node: &Node, flags: &[&str]) -> Ended {
        admin(
            node,
            &[&["publish", self.path(), "site", "--domain", NAME], flags].concat(),
        )
    }
}

/// Runs a command with the root key, which an open node ignores.
pub fn admin(node: &Node, arguments: &[&str]) -> Ended {
    run_with(at(node), &[("GOSSIP_CDN_KEY", ROOT)], arguments)
}

pub fn visit(node: &Node, path: &str) -> Answer {
    visit_with(node, path, &[])
}

pub fn visit_with(node: &Node, path: &str, headers: &[(&str, &str)]) -> Answer {
    node.get_with(path, &[&[("host", NAME)], headers].concat())
}
