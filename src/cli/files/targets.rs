//! Keeps one command from writing two files to the same place.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::error::CommandError;
use crate::screen::printable;

/// The places to which one `cp` or `mv` has begun to write.
#[derive(Default)]
pub(crate) struct Targets(RefCell<BTreeSet<String>>);

impl Targets {
    /// Reserves `target` for one file. Fails if the command has reserved it for another file
    /// already. Without this check, `--force` would let the second file replace the first, and a
    /// move would lose the first altogether.
    pub(crate) fn claim(&self, target: &str) -> Result<(), CommandError> {
        if self.0.borrow_mut().insert(target.to_owned()) {
            return Ok(());
        }
        Err(CommandError::Conflict(printable(&format!(
            "another file of this command goes to {target} too; give this one another name"
        ))))
    }
}
