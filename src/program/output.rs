//! Prints results and errors, and chooses the exit codes that go with them.

use std::fmt::Display;
use std::io::{self, Write as _};

use gossip_cdn_platform::process::Output;

/// The exit code for a general failure.
pub(crate) const FAILED: i32 = 1;

/// Prints the help, the version or the error in the arguments, and returns the exit code.
pub(crate) fn print_clap_message(error: &clap::Error) -> i32 {
    let output = if error.use_stderr() {
        Output::Error
    } else {
        Output::Standard
    };
    // Clap knows which colours a terminal can show.
    let printed = if output.is_terminal() {
        error.print()
    } else {
        write(output, error.render().to_string().as_bytes())
    };
    match printed {
        Ok(()) => error.exit_code(),
        Err(_) => FAILED,
    }
}

/// Writes `text` to standard output, and returns the exit code.
pub(crate) fn print(text: &[u8]) -> i32 {
    match write(Output::Standard, text) {
        Ok(()) => 0,
        Err(_) => FAILED,
    }
}

/// Prints a message to standard error. Ignores write errors.
pub(crate) fn note(message: &dyn Display) {
    write(Output::Error, format!("{message}\n").as_bytes()).ok();
}

/// Prints `error` to standard error, and returns `exit_code`.
pub(crate) fn fail(error: &dyn Display, exit_code: i32) -> i32 {
    note(&format_args!("gossip-cdn: {error}"));
    exit_code
}

fn write(output: Output, text: &[u8]) -> io::Result<()> {
    let mut writer = output.open();
    writer.write_all(text)?;
    writer.flush()
}
