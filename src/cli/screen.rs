//! Terminal output: results go to standard output, everything else to standard error.
//!
//! 1. Standard output carries only links, data and tables, so that it can be piped.
//! 2. Progress bars appear only on a terminal, on standard error, and never garble a line of
//!    output.
//! 3. Control characters in untrusted text, especially file names, never reach a terminal.
//! 4. Each result has a form for people and one in JSON, so `--json` works on every command.

pub(crate) mod blobs;
pub(crate) mod consequences;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::time::Duration;

pub(crate) use gossip_cdn_client::client::printable;
use gossip_cdn_platform::process::{self, Output};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::error::CommandError;

const BAR: &str =
    "{msg:30!} {bytes:>11} of {total_bytes:>11} {binary_bytes_per_sec:>13} {eta:>4} {wide_bar}";
const SPINNER: &str = "{msg:30!} {bytes:>11} {binary_bytes_per_sec:>13} {spinner}";

/// Standard output and standard error.
#[derive(Debug)]
pub(crate) struct Screen {
    bars: Option<MultiProgress>,
    /// Whether results are printed as JSON, one value on each line.
    pub(crate) is_json: bool,
    /// What [`Self::note_once`] has printed.
    noted: RefCell<BTreeSet<String>>,
}

impl Screen {
    pub(crate) fn new(is_json: bool) -> Self {
        Self {
            bars: Output::Error.is_terminal().then(MultiProgress::new),
            is_json,
            noted: RefCell::default(),
        }
    }

    /// Prints a result to standard output: `json` with `--json`, and otherwise `text`. Adds a final
    /// line break if it is missing.
    pub(crate) fn show(&self, json: &Value, text: &str) -> Result<(), CommandError> {
        if self.is_json {
            return self.raw(&format!("{json}\n"));
        }
        let mut output = String::new();
        for line in text.lines() {
            output.push_str(line);
            output.push('\n');
        }
        self.raw(&output)
    }

    /// Writes `text` to standard output unchanged, and flushes it.
    pub(crate) fn raw(&self, text: &str) -> Result<(), CommandError> {
        let write = || {
            let mut output = Output::Standard.open();
            output.write_all(text.as_bytes())?;
            output.flush()
        };
        self.with_bars_hidden(write)
            .map_err(|error| CommandError::of_output(&error))
    }

    /// Prints a message for people to standard error. Ignores write errors.
    pub(crate) fn note(&self, text: &str) {
        self.with_bars_hidden(|| writeln!(Output::Error.open(), "{text}").ok());
    }

    /// Prints an error to standard error. Only errors begin with the program's name.
    pub(crate) fn error(&self, text: &str) {
        self.note(&format!("gossip-cdn: {text}"));
    }

    /// Prints a message as [`Self::note`] does, unless an earlier call has printed the same one.
    pub(crate) fn note_once(&self, text: &str) {
        if self.noted.borrow_mut().insert(text.to_owned()) {
            self.note(text);
        }
    }

    /// Asks a yes-or-no question, blocks until the user answers, and returns whether the answer is
    /// yes. Returns false without asking if standard input is not a terminal.
    pub(crate) fn confirm(&self, question: &str) -> bool {
        if !process::is_input_terminal() {
            return false;
        }
        let mut answer = String::new();
        let result = self.with_bars_hidden(|| {
            write!(Output::Error.open(), "{question} [y/N] ")?;
            // A larger buffer would swallow the answer to the next question.
            BufReader::with_capacity(1, process::input()).read_line(&mut answer)
        });
        result.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
    }

    /// Adds a progress bar for `total` bytes, or a spinner if the total is unknown. It is invisible
    /// unless standard error is a terminal.
    pub(crate) fn bar(&self, name: &str, total: Option<u64>) -> ProgressBar {
        let Some(bars) = &self.bars else {
            return ProgressBar::hidden();
        };
        let (bar, template) = match total {
            Some(total) => (bars.add(ProgressBar::new(total)), BAR),
            None => (bars.add(ProgressBar::no_length()), SPINNER),
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(printable(name));
        bar.enable_steady_tick(Duration::from_millis(250));
        bar
    }

    /// Calls `write` while the progress bars are hidden, so that they do not garble its output.
    fn with_bars_hidden<T>(&self, write: impl FnOnce() -> T) -> T {
        match &self.bars {
            Some(bars) => bars.suspend(write),
            None => write(),
        }
    }
}

/// Returns whether standard output is a terminal.
pub(crate) fn stdout_is_terminal() -> bool {
    Output::Standard.is_terminal()
}

/// A node's response, both parsed and as the original JSON. `--json` prints the original, so that
/// it includes the fields that only a newer node knows.
#[derive(Debug)]
pub(crate) struct Verbatim<T> {
    pub(crate) read: T,
    pub(crate) json: Value,
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        // Parse `T` from text, as all other responses are. Parsing it from the `Value` would make
        // the compiler generate serde's code for `T` a second time.
        let read = serde_json::from_slice(json.to_string().as_bytes()).map_err(D::Error::custom)?;
        Ok(Self { read, json })
    }
}

/// Formats rows as text with aligned columns. Lines have no trailing spaces, and control characters
/// are replaced.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let column_count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let mut widths = vec![0; column_count];
    for row in rows {
        for (column, cell) in row.iter().enumerate() {
            widths[column] = cell.chars().count().max(widths[column]);
        }
    }

    let mut text = String::new();
    for row in rows {
        let cells: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| format!("{:width$}", printable(cell)))
            .collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Returns the first row of a [`table`], with these column titles.
pub(crate) fn header_row(titles: &[&str]) -> Vec<String> {
    titles.iter().copied().map(String::from).collect()
}

/// Formats rows as a [`table`] under these column titles. Without rows, the text is empty.
pub(crate) fn titled_table(titles: &[&str], mut rows: Vec<Vec<String>>) -> String {
    if !rows.is_empty() && !titles.is_empty() {
        rows.insert(0, header_row(titles));
    }
    table(&rows)
}

/// Formats pairs of a label and a value, one on each line.
pub(crate) fn labelled(fields: Vec<(&str, String)>) -> String {
    let mut rows = Vec::new();
    for (label, value) in fields {
        rows.push(vec![label.to_owned(), value]);
    }
    table(&rows)
}

/// Removes the fraction of a second from a UTC time in RFC 3339. Returns a dash if there is no
/// time.
pub(crate) fn to_the_second(time: Option<&str>) -> String {
    match time.and_then(|time| time.split_once('.')) {
        Some((seconds, _)) => format!("{seconds}Z"),
        None => time.unwrap_or("-").to_owned(),
    }
}

/// Formats a number of bytes for people.
pub(crate) fn bytes(count: u64) -> String {
    gossip_cdn_schema::size::Rounded(count).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_strangers_cannot_steer_a_terminal() {
        assert_eq!(
            printable("a\u{1b}[2Jb\u{202e}gpj.exe\n"),
            "a\u{fffd}[2Jb\u{fffd}gpj.exe\u{fffd}"
        );
        assert_eq!(printable("été 夏.jpg"), "été 夏.jpg");
    }

    #[test]
    fn columns_are_aligned() {
        let rows = [["a", "bb"], ["ccc", ""]].map(|row| row.map(String::from).to_vec());
        assert_eq!(table(&rows), "a    bb\nccc\n");
        assert_eq!(table(&[]), "");
        assert_eq!(table(&[vec!["a\n".into()]]), "a\u{fffd}\n");
    }

    #[test]
    fn an_answer_keeps_the_fields_that_the_schema_does_not_know() {
        let read = serde_json::from_str::<Verbatim<gossip_cdn_schema::access::AdminKeyResponse>>;
        let answer = read(r#"{"file": "a", "later": 1}"#).unwrap();
        assert_eq!(
            (answer.read.file.as_str(), answer.json.to_string().as_str()),
            ("a", r#"{"file":"a","later":1}"#)
        );
        assert!(
            read(r#"{"later": 1}"#)
                .unwrap_err()
                .to_string()
                .contains("missing field `file`")
        );
    }
}
