//! The environment and the standard streams of a program.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Read, Write};
use std::path::{Path, PathBuf};

use tokio::signal::unix::{SignalKind, signal};

use crate::host;

/// A stream to which a program prints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    /// Standard output, for results.
    Standard,
    /// Standard error, for messages.
    Error,
}

impl Output {
    /// Returns a writer of this stream.
    pub fn open(self) -> Box<dyn Write + Send> {
        host::current().output(self)
    }

    /// Returns whether this stream leads to a terminal.
    pub fn is_terminal(self) -> bool {
        host::current().may_have_terminal()
            && match self {
                Self::Standard => io::stdout().is_terminal(),
                Self::Error => io::stderr().is_terminal(),
            }
    }
}

/// Returns a reader of the standard input.
pub fn input() -> Box<dyn Read + Send> {
    host::current().input()
}

/// Returns whether the standard input comes from a terminal.
pub fn is_input_terminal() -> bool {
    host::current().may_have_terminal() && io::stdin().is_terminal()
}

/// Returns the names and the values of all environment variables.
pub fn variables() -> Vec<(OsString, OsString)> {
    host::current().variables()
}

/// Returns the value of an environment variable, if it is set.
pub fn variable(name: &str) -> Option<OsString> {
    let (_, value) = variables().into_iter().find(|(key, _)| key == name)?;
    Some(value)
}

/// Returns the folder for temporary files: the one in `TMPDIR`, or else that of the system.
pub fn temp_dir() -> PathBuf {
    variable("TMPDIR").map_or_else(std::env::temp_dir, PathBuf::from)
}

/// Replaces a leading `~` by the home folder, as a shell does. Returns `None` if `path` has one,
/// but `HOME` is not set.
pub fn expand_home(path: &Path) -> Option<PathBuf> {
    let Ok(below_home) = path.strip_prefix("~") else {
        return Some(path.to_owned());
    };
    let home = variable("HOME").filter(|home| !home.is_empty())?;
    Some(Path::new(&home).join(below_home))
}

/// Waits for the next Ctrl-C (SIGINT).
pub async fn interrupt() -> io::Result<()> {
    // A process that waited for all stop signals would no longer be ended by SIGTERM.
    if !host::is_simulated() {
        signal(SignalKind::interrupt())?.recv().await;
        return Ok(());
    }
    loop {
        let next_signal = host::current().stop_signal()?;
        if next_signal.await == "SIGINT" {
            return Ok(());
        }
    }
}
