//! The admin token: a credential with all rights, which a node writes to a file in its data folder at startup.
//!
//! A client proves that it is the operator by reading this file. Tor and Bitcoin Core call this cookie authentication.
//! A local client address would not be proof, because a proxy on the node's machine makes every client look local.
//!
//! 1. Only the user that runs the node can read the file.
//! 2. The token contains its node's listen address, and the CLI sends the token only to that address. The CLI learns
//!    the file's path from the server. Without this rule, a malicious server could name another node's token file and
//!    receive that token.
//! 3. The node generates a new token at each start. If another process takes over a stopped node's port and receives
//!    the old token, that token is useless.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use gossip_cdn_protocol::ContentHash;

use crate::clock;

/// The name of the file in the data folder.
pub const FILE_NAME: &str = "admin-token";
const PREFIX: &str = "gcdn-admin-";
/// The most bytes that are read from a file that claims to hold a token.
const MAX_LENGTH: u64 = 256;

/// A token with all rights at one running node: `gcdn-admin-SECRET@ADDRESS`.
#[derive(Clone)]
pub struct AdminToken {
    text: String,
    address: SocketAddr,
    file: PathBuf,
}

impl AdminToken {
    /// Makes a token for the node that listens on `address` and keeps its data in `folder`.
    pub fn new(folder: &Path, address: SocketAddr) -> io::Result<Self> {
        let text = format!("{PREFIX}{}@{address}", ContentHash(clock::entropy()?));
        Ok(Self { text, address, file: std::path::absolute(folder.join(FILE_NAME))? })
    }

    /// Writes the token into its file, replacing that of the last start.
    pub fn write(&self) -> io::Result<()> {
        // A file that exists may have other permissions, or be a link.
        fs::remove_file(&self.file).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        writeln!(File::options().write(true).create_new(true).mode(0o600).open(&self.file)?, "{}", self.text)
    }

    /// Reads a token. Returns `None` if the file cannot be read or holds something else.
    pub fn read(file: &Path) -> Option<Self> {
        let is_plausible = file.ends_with(FILE_NAME) && file.is_file();
        let mut text = String::new();
        is_plausible.then(|| File::open(file))?.ok()?.take(MAX_LENGTH).read_to_string(&mut text).ok()?;
        let address = text.trim().strip_prefix(PREFIX)?.split_once('@')?.1.parse().ok()?;
        Some(Self { text: text.trim().to_owned(), address, file: file.to_owned() })
    }

    /// Where to send this token for a user who asks for the node at `asked`; `None` if that is not its node.
    pub fn destination(&self, asked: SocketAddr) -> Option<SocketAddr> {
        // Only an address of this machine can be bound.
        let is_local = || UdpSocket::bind((asked.ip(), 0)).is_ok();
        let is_own = self.address.ip().is_unspecified() && asked.port() == self.address.port() && is_local();
        match (self.address, asked) {
            // Whether `[::]` covers IPv4 depends on the system, so another process may have that port.
            (SocketAddr::V6(_), SocketAddr::V4(_)) => is_own.then(|| (Ipv6Addr::LOCALHOST, asked.port()).into()),
            (SocketAddr::V4(_), SocketAddr::V6(_)) => None,
            _ => (is_own || asked == self.address).then_some(asked),
        }
    }

    /// The text that a client sends as a bearer token.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// The absolute path of its file.
    pub fn file(&self) -> &Path {
        &self.file
    }
}

impl std::fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminToken").field("file", &self.file).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_only_for_the_address_of_its_node() {
        let destination = |listens: &str, asked: &str| {
            AdminToken::new(Path::new("."), listens.parse().unwrap()).unwrap().destination(asked.parse().unwrap()).map(|to| to.to_string())
        };
        assert_eq!(destination("[::]:7701", "127.0.0.1:7701").as_deref(), Some("[::1]:7701"));
        let is_for = |listens, asked| destination(listens, asked).inspect(|to| assert_eq!(to, asked)).is_some();
        assert!(is_for("127.0.0.1:7701", "127.0.0.1:7701") && is_for("0.0.0.0:7701", "127.0.0.1:7701"));
        for other in ["127.0.0.1:7702", "127.0.0.2:7701", "[::1]:7701"] {
            assert!(!is_for("127.0.0.1:7701", other), "{other}");
        }
        for other in ["127.0.0.1:7702", "203.0.113.7:7701", "[::1]:7701"] {
            assert!(!is_for("0.0.0.0:7701", other), "{other}");
        }
    }
}
