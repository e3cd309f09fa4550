//! Prints the command that undoes a delete.
//!
//! The node says whether a file went to the trash, and when. So the command depends neither on this
//! machine's clock nor on settings that the user's key may not read.

use awc::ClientResponse;
use gossip_cdn_model::WallTime;
use gossip_cdn_schema::access::{CallerKind, CallerResponse};
use gossip_cdn_schema::headers::UNDO;
use gossip_cdn_schema::time::{parse_rfc3339, rfc3339};

use super::selection::as_operand;
use crate::client::Client;
use crate::credentials::is_default_node;
use crate::remote::header;
use crate::screen::{Screen, printable};

/// The arguments of the restore that undoes a delete.
pub(crate) struct Undo {
    pub(crate) path: String,
    pub(crate) since: WallTime,
}

impl Undo {
    /// Reads the response to a delete with the parameter `undo`. Returns `None` if the file did not
    /// go to the trash.
    pub(crate) fn from_response(response: &ClientResponse) -> Option<Self> {
        let query = header(response, UNDO)?.as_bytes();
        let field = |wanted: &str| form_urlencoded::parse(query).find(|(name, _)| name == wanted);
        let (_, path) = field("path")?;
        let (_, since) = field("since")?;
        Some(Self {
            path: as_operand(&path).to_owned(),
            since: parse_rfc3339(&since)?,
        })
    }

    /// Prints the `trash restore` command that undoes the delete. Adds a note if the user's key
    /// cannot run it, or if everybody can read the trash.
    pub(crate) async fn print(&self, screen: &Screen, client: &Client) {
        if let Some(note) = describe_access(client).await {
            screen.note_once(note);
        }
        let path = shell_word(&self.path);
        let since = rfc3339(self.since);
        let mut command = format!("gossip-cdn trash restore {path} --since {since}");
        if !is_default_node(&client.node) {
            command += &format!(" --node {}", shell_word(&client.node.to_string()));
        }
        screen.note(&format!("to undo the deletion: {command}"));
    }
}

/// Returns a note if everybody can use the trash, or if the client's key cannot. Returns `None`
/// otherwise, and also if the node does not say which rights the key has.
async fn describe_access(client: &Client) -> Option<&'static str> {
    let caller: CallerResponse = client.json("/-/whoami").await.ok()?;
    match caller.kind {
        CallerKind::Open => Some(
            "this node is open, so everybody can read the trash; `gossip-cdn trash empty PATH` \
             erases files for good",
        ),
        CallerKind::Issued | CallerKind::Role
            if !caller.may.iter().any(|right| right == "admin") =>
        {
            Some("restoring files from the trash needs a key with the admin right")
        }
        CallerKind::Issued | CallerKind::Role | CallerKind::Admin | CallerKind::Root => None,
    }
}

/// Quotes `text` so that a shell reads it as one word. Characters that must not reach a terminal
/// are escaped.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:".contains(&byte);
    if text.bytes().all(is_plain) {
        return text.to_owned();
    }
    if printable(text) == text {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    // In the form `$'...'`, a shell reads octal escapes.
    let mut escaped = String::new();
    for byte in text.bytes() {
        if is_plain(byte) {
            escaped.push(byte.into());
        } else {
            escaped += &format!("\\{byte:03o}");
        }
    }
    format!("$'{escaped}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_name_can_run_a_command_or_steer_a_terminal() {
        assert_eq!(shell_word("abc/d-1.txt"), "abc/d-1.txt");
        assert_eq!(shell_word("abc/it's $(x)"), r"'abc/it'\''s $(x)'");
        assert_eq!(shell_word("abc/'\u{1b}1"), r"$'abc/\047\0331'");
    }
}
