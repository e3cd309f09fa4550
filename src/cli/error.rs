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

pub(crate) use gossip_cdn_client::Error as CommandError;

use crate::screen::Screen;

/// Returns the exit code for `error`, as `docs/command-line.md` lists them. It is no failure if the
/// reader of the output has closed the pipe.
pub fn exit_code(error: &CommandError) -> i32 {
    match error {
        CommandError::ReaderGone => 0,
        CommandError::Failed(_) | CommandError::Denied(_) => 1,
        CommandError::Usage(_) => 2,
        CommandError::NotFound(_) => 3,
        CommandError::Conflict(_) => 4,
        CommandError::Unreachable(_) => 5,
        CommandError::Undecided(_) => 6,
    }
}

/// The result of a command that continues after errors. Each error is printed when it happens, and
/// the first one determines the exit code.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    first: Option<CommandError>,
}

impl Tally {
    /// Records an error that has been printed already.
    pub(crate) fn add(&mut self, error: CommandError) {
        self.first.get_or_insert(error);
    }

    /// Prints and records the error of one step, if any, so that the command can continue. Returns
    /// the error instead if no further step can succeed: the node is unreachable, or the output is
    /// closed.
    pub(crate) fn go_on(
        &mut self,
        screen: &Screen,
        step: Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        match step {
            Ok(()) | Err(CommandError::Unreachable(_) | CommandError::ReaderGone) => step,
            Err(error) => {
                screen.error(&error.to_string());
                self.add(error);
                Ok(())
            }
        }
    }

    /// Combines this tally with that of a `later` step. The earlier error decides the exit code.
    pub(crate) fn and(self, later: Self) -> Self {
        let first = self.first.or(later.first);
        Self { first }
    }

    /// Returns the exit code of the first error, or 0 if there was none.
    pub(crate) fn exit_code(&self) -> i32 {
        self.first.as_ref().map_or(0, exit_code)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use awc::error::SendRequestError;
    use awc::http::StatusCode;
    use gossip_cdn_client::NodeUrl;

    use super::*;

    #[test]
    fn each_status_has_its_exit_code() {
        let code = |status: u16| {
            exit_code(&CommandError::of_status(
                StatusCode::from_u16(status).unwrap(),
                String::new(),
            ))
        };
        assert_eq!([404, 410].map(code), [3, 3]);
        assert_eq!([409, 412].map(code), [4, 4]);
        assert_eq!([400, 401, 403, 413, 429, 500, 503, 507].map(code), [1; 8]);
    }

    #[test]
    fn a_node_that_does_not_answer_is_5_and_a_bad_address_2() {
        let node: NodeUrl = "http://127.0.0.1:1".parse().unwrap();
        assert_eq!(
            exit_code(&CommandError::of_send(&node, &SendRequestError::Timeout)),
            5
        );
        assert_eq!(
            exit_code(&CommandError::of_send(
                &node,
                &SendRequestError::Url(awc::error::InvalidUrl::MissingHost)
            )),
            2
        );
    }

    #[test]
    fn a_closed_pipe_is_no_failure() {
        assert_eq!(
            exit_code(&CommandError::of_output(&io::ErrorKind::BrokenPipe.into())),
            0
        );
        assert_eq!(
            exit_code(&CommandError::of_output(&io::ErrorKind::StorageFull.into())),
            1
        );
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
