//! The reasons for denying a request, and the error message that the client gets for each.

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
                "The credential is not valid. Use the node's write token (the text in the --write-token file) or its S3 key pair.",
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
            Self::Private => unauthenticated("token", "Blobs on this node are private. Ask for a shared link, or send a token."),
            Self::Token(Invalid::Garbled) => unauthenticated("token", "The token is not valid. Check that you have copied all of it."),
            Self::Token(Invalid::Foreign) => unauthenticated(
                "token-foreign",
                "This token was issued for another network or for another owner's nodes. Ask this node's operator for a token.",
            ),
            Self::Token(Invalid::Expired(at)) => {
                unauthenticated("token-expired", &format!("This token expired at {}. Ask for a new one.", rfc3339(at)))
            }
            Self::Token(Invalid::Revoked) => unauthenticated("token-revoked", "This token was revoked. Ask for a new one."),
            Self::Token(Invalid::IssuerExpelled) => {
                unauthenticated("token-ended", "The node that issued this token was expelled from the network. Ask for a new token.")
            }
            Self::Token(Invalid::Exposed) => unauthenticated(
                "token-ended",
                "This key pair is no longer valid, because a node that stored its secret was expelled. Ask for a new key pair.",
            ),
            Self::Token(Invalid::UnknownPair) => unauthenticated(
                "token",
                "The access key or its secret is wrong. Check both; a key pair works only on the nodes of the owner who issued it.",
            ),
            Self::Link(Invalid::Expired(at)) => {
                forbidden("link-expired", &format!("This link expired at {}. Ask its sender for a new one.", rfc3339(at)))
            }
            Self::Link(Invalid::Foreign) => {
                forbidden("link-foreign", "This link is for another network or another owner's nodes. Ask for a new link.")
            }
            Self::Link(Invalid::IssuerExpelled) => {
                forbidden("link-ended", "The node that created this link was expelled from the network. Ask for a new link.")
            }
            Self::Link(_) => forbidden("link", "This link is not valid. Check that you have copied all of it."),
            Self::Lacks(right) => forbidden("right", &format!("This token lacks the {} right. Ask for one that has it.", right.name())),
            Self::AdminElsewhere => forbidden(
                "right",
                "Admin requests to this node need a token issued by this node, because it stores the owner's private \
                 key. Key pairs are not accepted. Create an admin token on this node.",
            ),
            Self::Plain => forbidden(
                "plain-token",
                "This token was sent over plain HTTP from a public address, so it may have been intercepted. Get a \
                 new token and use https://. To allow plain HTTP, start the node with --plain-tokens.",
            ),
        }
    }
}
