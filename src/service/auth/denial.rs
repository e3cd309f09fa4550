//! The reasons for which access is denied, and what the client is told about each.

use gossip_cdn_protocol::model::grant::{Invalid, Right};
use gossip_cdn_schema::time::rfc3339;

use crate::ErrorKind;

/// Why a client may not do something.
#[derive(Debug, Clone, Copy)]
pub enum Denial {
    /// The node of an open network requires a credential.
    WriteToken {
        /// Whether the request had a wrong one.
        wrong: bool,
    },
    /// The client has no credential, and needs that right.
    NoToken(Right),
    /// The client has no credential, and the blob is at a private node.
    Private,
    /// Its token or key pair is not valid.
    Token(Invalid),
    /// Its shared link is not valid.
    Link(Invalid),
    /// Its grant lacks that right.
    Lacks(Right),
    /// This node has its owner's key, and has not signed the client's admin right.
    AdminElsewhere,
    /// Its token came unencrypted from a public address.
    Plain,
}

impl Denial {
    /// The kind, the code, and the sentence for the client.
    pub(crate) fn describe(self) -> (ErrorKind, &'static str, String) {
        let unauthenticated = |code, sentence: &str| (ErrorKind::Unauthenticated, code, sentence.to_owned());
        let forbidden = |code, sentence: &str| (ErrorKind::Forbidden, code, sentence.to_owned());
        match self {
            Self::WriteToken { wrong: true } => unauthenticated(
                "token",
                "This node does not accept that credential. Use its write token (the text in the --write-token file) or its key pair.",
            ),
            Self::WriteToken { wrong: false } => unauthenticated(
                "token",
                "This request needs the node's write token (Authorization: Bearer <token>) or its key pair (curl -u KEY:SECRET).",
            ),
            Self::NoToken(Right::Admin) => unauthenticated(
                "token",
                "This request needs the admin right. Run the command on the node's machine as the user that runs the node, or send the \
             token in the file admin-token of the node's data folder.",
            ),
            Self::NoToken(right) => {
                let detail = format!(
                    "This request needs a token with the {} right: Authorization: Bearer <token>. The operator creates one with `gossip-cdn \
                 token` on the node's machine.",
                    right.name()
                );
                unauthenticated("token", &detail)
            }
            Self::Private => unauthenticated("token", "The blobs of this node are private. Ask for a shared link, or send a token."),
            Self::Token(Invalid::Garbled) => unauthenticated("token", "That is not a valid token. Check that you have copied all of it."),
            Self::Token(Invalid::Foreign) => unauthenticated(
                "token-foreign",
                "This token is from another network or another owner. Use it at their nodes, or ask for one for this node.",
            ),
            Self::Token(Invalid::Expired(at)) => {
                unauthenticated("token-expired", &format!("This token expired at {}. Ask for a new one.", rfc3339(at)))
            }
            Self::Token(Invalid::Revoked) => unauthenticated("token-revoked", "This token was revoked. Ask for a new one."),
            Self::Token(Invalid::IssuerExpelled) => {
                unauthenticated("token-ended", "The node that issued this token was expelled. Ask for a new one.")
            }
            Self::Token(Invalid::Exposed) => unauthenticated(
                "token-ended",
                "This key pair is no longer valid, because a node that knew its secret was expelled. Ask for a new one.",
            ),
            Self::Token(Invalid::UnknownPair) => unauthenticated(
                "token",
                "There is no such access key and secret on this node. Check both, and that they are for this owner's nodes.",
            ),
            Self::Link(Invalid::Expired(at)) => {
                forbidden("link-expired", &format!("This link expired at {}. Ask its sender for a new one.", rfc3339(at)))
            }
            Self::Link(Invalid::Foreign) => {
                forbidden("link-foreign", "This link is from another network or another owner. Open it at one of their nodes.")
            }
            Self::Link(Invalid::IssuerExpelled) => {
                forbidden("link-ended", "The node that made this link was expelled. Ask its sender for a new one.")
            }
            Self::Link(_) => forbidden("link", "This link is not valid. Check that you have copied all of it."),
            Self::Lacks(right) => forbidden("right", &format!("This token lacks the {} right. Ask for one that has it.", right.name())),
            Self::AdminElsewhere => forbidden(
                "right",
                "This node holds its owner's key, so admin requests need a token that this node issued; key pairs are not \
                    accepted. Create an admin token on this node.",
            ),
            Self::Plain => forbidden(
                "plain-token",
                "This token was sent over plain HTTP from a public address, so others could read it. Replace it and use https://, or start the \
             node with --plain-tokens.",
            ),
        }
    }
}
