//! Starts locked nodes, and sends requests with an access key. Every key here is a string of the
//! form `ID:SECRET`.

use crate::peers::Peers;
use crate::{Answer, Node, Start, send};

/// The root key of [`Node::locked`].
pub const ROOT: &str = "root:correct-horse-battery";

impl Node {
    /// A locked node with the root key [`ROOT`], alone in its closed network.
    pub fn locked() -> Self {
        Self::locked_with(&[])
    }

    /// Starts a node like [`Self::locked`], with more flags.
    pub fn locked_with(flags: &[&str]) -> Self {
        Self::with_root_key(ROOT, &[&["--closed"], flags].concat())
    }

    /// A node with these flags, and with that key as the root key in its environment.
    pub fn with_root_key(key: &str, flags: &[&str]) -> Self {
        Self::start_with(Start {
            flags: crate::owned(flags),
            variables: root_key_variables(key),
            ..Start::default()
        })
    }

    /// Starts a node with these flags that joins this node's closed network, and waits until the
    /// two have met.
    pub fn add_member(&self, flags: &[&str]) -> Self {
        let member = Self::start(&[&["--join", &self.invitation()], flags].concat());
        let knows = |node: &Self, other: &Self| node.read("/-/members").text().contains(other.id());
        crate::eventually("the two nodes have met", || {
            knows(self, &member) && knows(&member, self)
        });
        member
    }

    /// The network secret that this node has.
    pub fn secret(&self) -> String {
        self.as_admin("POST", "/-/secret").json()["secret"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// The environment of a node that has this node's secret and the root key [`ROOT`], and finds
    /// the network at `peer`.
    pub fn variables_with_peer(&self, peer: &Self) -> Vec<(String, String)> {
        Peers {
            addresses: vec![peer.server.authority().to_owned()],
            secret: self.secret(),
        }
        .variables()
    }

    /// Starts a node with this node's secret, and waits until it has joined.
    pub fn add_peer(&self) -> Self {
        let peer = Self::start_with(Start {
            variables: self.variables_with_peer(self),
            ..Start::default()
        });
        crate::eventually("the peer has joined", || {
            peer.get("/readyz").status == 200 && self.read("/-/members").text().contains(peer.id())
        });
        peer
    }

    /// An invitation for one node of this node's owner.
    pub fn invitation(&self) -> String {
        let answer = self.as_admin("POST", "/-/invitations");
        assert_eq!(answer.status, 201, "{}", answer.text());
        answer.json()["invitation"].as_str().unwrap().to_owned()
    }

    /// The admin key in its data folder, or its plain copy. It is empty if the node is open.
    pub fn admin_key(&self) -> String {
        let read = |folder: &std::path::Path| std::fs::read_to_string(folder.join("admin-key"));
        // An encrypted file is no text.
        read(&self.data)
            .or_else(|_| read(&crate::runtime_folder(&self.data)))
            .or_else(|_| read(&self.folder()))
            .unwrap_or_default()
            .trim()
            .to_owned()
    }

    /// Issues a key with these permissions, such as `read,write:app`.
    pub fn issue(&self, may: &[&str]) -> String {
        self.issue_with(&serde_json::json!({"may": may}))
    }

    /// Issues a key with this body for `POST /-/keys`.
    pub fn issue_with(&self, request: &serde_json::Value) -> String {
        let headers = [("content-type", "application/json")];
        let answer = self.ask_with(
            &self.admin_key(),
            "POST",
            "/-/keys",
            &headers,
            Some(request.to_string().as_bytes()),
        );
        assert_eq!(answer.status, 201, "{}", answer.text());
        let key = answer.json();
        format!(
            "{}:{}",
            key["id"].as_str().unwrap(),
            key["secret"].as_str().unwrap()
        )
    }

    /// Revokes an issued key.
    pub fn revoke(&self, key: &str) {
        let answer = self.as_admin("DELETE", &format!("/-/keys/{}", key_id(key)));
        assert_eq!(answer.status, 204, "{}", answer.text());
    }

    /// Sends a request with a key, or without a credential if the key is empty. PUT and POST send
    /// ten bytes.
    pub fn ask(&self, key: &str, method: &str, path: &str) -> Answer {
        self.ask_with(
            key,
            method,
            path,
            &[],
            matches!(method, "PUT" | "POST").then_some(b"0123456789"),
        )
    }

    /// Sends a request with these headers and this body, and with a key unless `key` is empty.
    pub fn ask_with(
        &self,
        key: &str,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> Answer {
        let bearer = format!("Bearer {key}");
        let credential = (!key.is_empty()).then_some(("authorization", bearer.as_str()));
        send(
            method,
            &self.url(path),
            &credential
                .into_iter()
                .chain(headers.iter().copied())
                .collect::<Vec<_>>(),
            body,
        )
    }

    /// Sends a request without a body, with the admin key if the node has one.
    pub fn as_admin(&self, method: &str, path: &str) -> Answer {
        self.ask_with(
            &self.admin_key(),
            method,
            path,
            &[],
            matches!(method, "PUT" | "POST" | "PATCH").then_some(b""),
        )
    }

    /// Sends a GET, with the admin key if the node has one.
    pub fn read(&self, path: &str) -> Answer {
        self.as_admin("GET", path)
    }

    /// The GUID of the blob or object at a path.
    pub fn guid_of(&self, path: &str) -> String {
        let answer = self.as_admin("HEAD", path);
        assert_eq!(answer.status, 200, "{path}");
        let named = path
            .strip_prefix("/blobs/")
            .and_then(|rest| rest.split(['/', '?']).next());
        named.unwrap_or_else(|| answer.header("blob")).to_owned()
    }

    /// Sends a PUT, with the admin key if the node has one.
    pub fn write(&self, path: &str, body: &[u8]) -> Answer {
        self.ask_with(&self.admin_key(), "PUT", path, &[], Some(body))
    }
}

/// The id of a key.
pub fn key_id(key: &str) -> &str {
    key.split_once(':').unwrap().0
}

/// The environment variables that give a node this root key.
pub fn root_key_variables(key: &str) -> Vec<(String, String)> {
    let (id, secret) = key.split_once(':').unwrap();
    let variables = [
        ("GOSSIP_CDN_ROOT_KEY", id),
        ("GOSSIP_CDN_ROOT_SECRET", secret),
    ];
    variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}
