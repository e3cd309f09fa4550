//! Parses node addresses and blob references.

use std::fmt;
use std::net::{ToSocketAddrs as _, UdpSocket};
use std::str::FromStr;

use gossip_cdn_model::grant::link::PARAMETER;
use gossip_cdn_model::member::is_base_url;
use gossip_cdn_model::{BlobId, VersionId};
use gossip_cdn_schema::keys;

use crate::Error;

/// The base URL of a node, without a slash at its end.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NodeUrl(String);

#[doc(hidden)]
impl NodeUrl {
    pub fn is_https(&self) -> bool {
        self.0.starts_with("https://")
    }

    /// The URL without its scheme.
    pub fn authority(&self) -> &str {
        self.0.split_once("://").unwrap_or_default().1
    }

    /// The authority, with the scheme's default port if it has none.
    pub fn host_and_port(&self) -> String {
        match self.authority() {
            authority if authority.contains(':') && !authority.ends_with(']') => {
                authority.to_owned()
            }
            host => format!("{host}:{}", if self.is_https() { 443 } else { 80 }),
        }
    }

    /// Whether the host resolves to an address of this machine. Only such an address can be bound.
    pub fn is_on_this_machine(&self) -> bool {
        self.host_and_port()
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for NodeUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let base = text.trim_end_matches('/');
        // A proxy with TLS may stand before the node.
        let without_tls = base
            .strip_prefix("https://")
            .map(|rest| format!("http://{rest}"));
        if is_base_url(without_tls.as_deref().unwrap_or(base)) {
            return Ok(Self(base.into()));
        }
        let guess = format!("http://{base}");
        let hint = if !base.contains("://") && is_base_url(&guess) {
            guess
        } else {
            "http://127.0.0.1:7701".into()
        };
        Err(Error::Usage(format!("expected a node URL such as {hint}")))
    }
}

/// A blob as it is named on the command line: by its id, or by a link to it at some node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobRef {
    /// The node in the link, if it was a link.
    pub node: Option<NodeUrl>,
    pub id: BlobId,
    /// The version that the link names, if any.
    pub version: Option<VersionId>,
    /// The query of a shared link.
    pub share: Option<String>,
}

impl FromStr for BlobRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains("://") {
            return Ok(Self {
                node: None,
                id: parse_id(text)?,
                version: None,
                share: None,
            });
        }
        let link = text.split('#').next().unwrap_or_default();
        let (path, query) = link.split_once('?').unwrap_or((link, ""));
        let (node, id) = path
            .split_once("/blobs/")
            .ok_or("expected a blob link such as http://127.0.0.1:7701/blobs/ID")?;
        // A link may end in the file's name.
        let (id, name) = id.split_once('/').unwrap_or((id, ""));
        if matches!(name, "holders" | "qr" | "versions") {
            return Err(format!(
                "this link points to the blob's {name}, not to the blob; remove /{name}"
            ));
        }
        let version = query
            .split('&')
            .find_map(|pair| pair.strip_prefix("version="));
        Ok(Self {
            node: Some(parse_node(node)?),
            id: parse_id(id)?,
            share: share_token(link).map(|token| format!("{PARAMETER}={token}")),
            version: version
                .map(str::parse)
                .transpose()
                .map_err(|bad: gossip_cdn_model::ids::NameError| bad.to_string())?,
        })
    }
}

/// What people write for a blob: a [`BlobRef`], or the link of a key, whose id only a node knows.
#[derive(Debug, Clone)]
pub enum BlobName {
    Id(BlobRef),
    Key {
        node: NodeUrl,
        /// With its query.
        path: String,
    },
}

impl BlobName {
    /// The node in the link, if it was a link.
    pub fn node(&self) -> Option<&NodeUrl> {
        match self {
            Self::Id(blob) => blob.node.as_ref(),
            Self::Key { node, .. } => Some(node),
        }
    }
}

impl FromStr for BlobName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (node, path) = split_link(text);
        match keys::split(path.split('?').next().unwrap_or_default()) {
            Some((.., key)) if !keys::is_folder(key) => Ok(Self::Key {
                node: parse_node(node)?,
                path: path.to_owned(),
            }),
            Some(_) if path.ends_with('/') || path.contains("/?") => Err("this link points to a \
                                                                          folder; add ?zip (or \
                                                                          &zip after a query) to \
                                                                          download all its files \
                                                                          with curl or a browser"
                .into()),
            Some(_) | None => text.parse().map(Self::Id),
        }
    }
}

/// Splits a link into its origin, and its path with the query.
pub fn split_link(text: &str) -> (&str, &str) {
    let link = text.split('#').next().unwrap_or_default();
    link.split_at(
        link.match_indices('/')
            .nth(2)
            .map_or(link.len(), |(at, _)| at),
    )
}

/// The token in the query of a shared link.
pub fn share_token(link: &str) -> Option<&str> {
    link.split_once('?')?
        .1
        .split('&')
        .find_map(|pair| pair.strip_prefix(PARAMETER)?.strip_prefix('='))
}

fn parse_node(text: &str) -> Result<NodeUrl, String> {
    text.parse().map_err(|bad: Error| bad.to_string())
}

fn parse_id(text: &str) -> Result<BlobId, String> {
    text.parse()
        .map_err(|bad: gossip_cdn_model::ids::NameError| bad.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";
    const VERSION: &str = "0199d2a0b1c20000.67e55044-10b1-826f-9247-bb680e5fe0c8";

    #[test]
    fn a_node_is_named_by_its_base_url() {
        for good in [
            "http://127.0.0.1:7701",
            "http://localhost:7701/",
            "http://[::1]:7701",
            "https://files.example.org",
        ] {
            assert_eq!(
                good.parse::<NodeUrl>().unwrap().to_string(),
                good.trim_end_matches('/')
            );
        }
        assert!(
            "127.0.0.1:7701"
                .parse::<NodeUrl>()
                .unwrap_err()
                .to_string()
                .ends_with("http://127.0.0.1:7701")
        );
        for bad in [
            "",
            "ftp://x",
            "http://a/b",
            "https://a/b",
            "https://http://a",
        ] {
            assert!(bad.parse::<NodeUrl>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_blob_is_named_by_id_or_link() {
        let plain: BlobRef = ID.parse().unwrap();
        assert_eq!(
            (plain.node.clone(), plain.id.to_string().as_str()),
            (None, ID)
        );
        let link: BlobRef = format!("http://a:1/blobs/{ID}?download&version={VERSION}#top")
            .parse()
            .unwrap();
        assert_eq!(link.node.as_ref().unwrap().to_string(), "http://a:1");
        assert_eq!(link.version.unwrap().to_string(), VERSION);
        let named: BlobRef = format!("http://a:1/blobs/{}/a%20b.txt", ID.to_uppercase())
            .parse()
            .unwrap();
        assert_eq!(named.id, plain.id);
    }

    #[test]
    fn what_is_no_link_is_refused() {
        for bad in [
            String::new(),
            format!("http://a:1/{ID}"),
            format!("http://a:1/blobs/{ID}/versions"),
            format!("http://a:1/blobs/{ID}?version=7"),
            format!("a:1/blobs/{ID}"),
        ] {
            assert!(bad.parse::<BlobRef>().is_err(), "{bad}");
        }
    }
}
