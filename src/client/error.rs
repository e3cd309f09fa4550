//! The errors of the client.

use std::io;

use awc::error::{ConnectError, SendRequestError};
use awc::http::StatusCode;

use super::address::NodeUrl;
use super::connector::Unsafe;

/// Why a call failed. The text is one or two sentences for a person; the variant is for programs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An argument is invalid.
    #[error("{0}")]
    Usage(String),
    /// The blob is unknown or deleted.
    #[error("{0}")]
    NotFound(String),
    /// The node refused because of the state of the blob.
    #[error("{0}")]
    Conflict(String),
    /// The node requires a key, or another key.
    #[error("{0}")]
    Denied(String),
    /// No node answered.
    #[error("{0}")]
    Unreachable(String),
    /// The node does not know whether the change will take effect.
    #[error("{0}")]
    Undecided(String),
    /// Everything else.
    #[error("{0}")]
    Failed(String),
    /// The output of a download is a pipe whose reader has ended.
    #[error("the output pipe was closed")]
    ReaderGone,
}

#[doc(hidden)]
impl Error {
    /// Returns the error that an HTTP status stands for. `text` is what the node said.
    pub fn of_status(status: StatusCode, text: String) -> Self {
        match status {
            StatusCode::NOT_FOUND | StatusCode::GONE => Self::NotFound(text),
            StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => Self::Conflict(text),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Self::Denied(text),
            _ => Self::Failed(text),
        }
    }

    /// Puts `subject`, such as the name of a file, before the text of the error. An error that
    /// concerns the connection or the output stays unchanged.
    #[must_use]
    pub fn about(mut self, subject: &str) -> Self {
        if let Self::Usage(text)
        | Self::NotFound(text)
        | Self::Conflict(text)
        | Self::Denied(text)
        | Self::Undecided(text)
        | Self::Failed(text) = &mut self
        {
            *text = format!("{subject}: {text}");
        }
        self
    }

    /// Returns the error for a request to `node` that got no response, with advice on its probable
    /// cause.
    pub fn of_send(node: &NodeUrl, error: &SendRequestError) -> Self {
        if let SendRequestError::Url(url) = error {
            return Self::Usage(format!("{node} is not a valid node URL: {url}"));
        }
        if let SendRequestError::Body(body) = error {
            return Self::Failed(body.to_string());
        }
        if let SendRequestError::Connect(ConnectError::Io(why)) = error
            && why.get_ref().is_some_and(|why| why.is::<Unsafe>())
        {
            return Self::Unreachable(format!("the key was not sent to {node}: {why}"));
        }
        if let SendRequestError::Connect(ConnectError::Io(why)) = error
            && why.get_ref().is_some_and(|why| why.is::<rustls::Error>())
        {
            return Self::Unreachable(format!(
                "cannot establish a TLS connection to {node}: {why}; if you trust the node, add \
                 its certificate authority to this machine's trust store, or set SSL_CERT_FILE to \
                 a file that contains it"
            ));
        }
        Self::Unreachable(format!(
            "cannot reach {node}: {error}; is the node running? (--node URL or GOSSIP_CDN_NODE \
             sets its address)"
        ))
    }

    /// Returns the error for a local file. `verb` says what has failed, such as `read`.
    pub fn of_file(verb: &str, path: &std::path::Path, error: &io::Error) -> Self {
        Self::Failed(format!("cannot {verb} {}: {error}", path.display()))
    }

    /// Returns the error for output that could not be written.
    pub fn of_output(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Self::ReaderGone
        } else {
            Self::Failed(format!("cannot write the output: {error}"))
        }
    }
}
