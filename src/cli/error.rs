//! The errors of client commands, and the exit codes that they map to.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | general failure |
//! | 2 | invalid usage |
//! | 3 | not found, or deleted |
//! | 4 | conflict: a precondition does not hold |
//! | 5 | the node cannot be reached |
//! | 6 | the outcome is unknown: the change may still take effect |

use std::io;

use awc::error::{ConnectError, SendRequestError};
use awc::http::StatusCode;

use super::address::NodeUrl;
use super::connector::Unsafe;

/// What stopped a command. The text is one or two sentences for a person; the variant is for programs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommandError {
    /// It was called wrongly.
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
    /// The reader of our output has ended, as `| head` does. The command stops without an error.
    #[error("the output pipe was closed")]
    ReaderGone,
}

impl CommandError {
    pub(crate) fn exit_code(&self) -> i32 {
        match self {
            Self::ReaderGone => 0,
            Self::Failed(_) | Self::Denied(_) => 1,
            Self::Usage(_) => 2,
            Self::NotFound(_) => 3,
            Self::Conflict(_) => 4,
            Self::Unreachable(_) => 5,
            Self::Undecided(_) => 6,
        }
    }

    /// The fault that an HTTP status stands for; `text` is what the node said.
    pub(crate) fn of_status(status: StatusCode, text: String) -> Self {
        match status {
            StatusCode::NOT_FOUND | StatusCode::GONE => Self::NotFound(text),
            StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => Self::Conflict(text),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Self::Denied(text),
            _ => Self::Failed(text),
        }
    }

    /// A request that got no answer.
    pub(crate) fn of_send(node: &NodeUrl, error: &SendRequestError) -> Self {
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
                "cannot establish a TLS connection to {node}: {why}; if you trust the node, add its certificate \
                 authority to this machine's trust store, or set SSL_CERT_FILE to a file that contains it"
            ));
        }
        Self::Unreachable(format!("cannot reach {node}: {error}; is the node running? (--node URL or GOSSIP_CDN_NODE sets its address)"))
    }

    /// A local file that could not be used.
    pub(crate) fn of_file(doing: &str, path: &std::path::Path, error: &io::Error) -> Self {
        Self::Failed(format!("cannot {doing} {}: {error}", path.display()))
    }

    /// Output that could not be written.
    pub(crate) fn of_output(error: &io::Error) -> Self {
        match error.kind() == io::ErrorKind::BrokenPipe {
            true => Self::ReaderGone,
            false => Self::Failed(format!("cannot write the output: {error}")),
        }
    }
}

/// The result of several steps. The first fault decides; each one was reported when it happened.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    first: Option<CommandError>,
}

impl Tally {
    pub(crate) fn add(&mut self, error: CommandError) {
        self.first.get_or_insert(error);
    }

    /// The exit code: that of the first fault.
    pub(crate) fn exit_code(&self) -> i32 {
        self.first.as_ref().map_or(0, CommandError::exit_code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_status_has_its_exit_code() {
        let code = |status: u16| CommandError::of_status(StatusCode::from_u16(status).unwrap(), String::new()).exit_code();
        assert_eq!([404, 410].map(code), [3, 3]);
        assert_eq!([409, 412].map(code), [4, 4]);
        assert_eq!([400, 401, 403, 413, 429, 500, 503, 507].map(code), [1; 8]);
    }

    #[test]
    fn a_node_that_does_not_answer_is_5_and_a_bad_address_2() {
        let node: NodeUrl = "http://127.0.0.1:1".parse().unwrap();
        assert_eq!(CommandError::of_send(&node, &SendRequestError::Timeout).exit_code(), 5);
        assert_eq!(CommandError::of_send(&node, &SendRequestError::Url(awc::error::InvalidUrl::MissingHost)).exit_code(), 2);
    }

    #[test]
    fn a_closed_pipe_is_no_failure() {
        assert_eq!(CommandError::of_output(&io::ErrorKind::BrokenPipe.into()).exit_code(), 0);
        assert_eq!(CommandError::of_output(&io::ErrorKind::StorageFull.into()).exit_code(), 1);
    }

    #[test]
    fn the_first_fault_decides() {
        let mut tally = Tally::default();
        assert_eq!(tally.exit_code(), 0);
        tally.add(CommandError::NotFound(String::new()));
        tally.add(CommandError::Failed(String::new()));
        assert_eq!(tally.exit_code(), 3);
    }
}
