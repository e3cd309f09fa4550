//! What has happened in a run.

use std::fmt::{self, Write as _};

use crate::coverage::Coverage;
use crate::model::Time;

/// The most lines about its subject that the report of a failure has.
const MAX_RELEVANT: usize = 40;

/// A request, a command, or an event such as the start of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) began: Time,
    pub(crate) ended: Time,
    pub(crate) feature: &'static str,
    /// What it is about, such as a key; `None` if it may matter for any failure.
    pub(crate) subject: Option<String>,
    pub(crate) text: String,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let began = self.began.as_secs_f64();
        let ended = self.ended.as_secs_f64();
        write!(
            f,
            "{began:8.3} {ended:8.3} {:16} {}",
            self.feature, self.text
        )
    }
}

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) subject: String,
    pub(crate) text: String,
}

/// The record of one run. Two runs of the same plan have equal records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// In the order in which they ended. None is added after a violation.
    pub(crate) lines: Vec<Line>,
    pub(crate) violation: Option<Violation>,
    /// Which features have met.
    pub coverage: Coverage,
}

impl History {
    /// Returns the virtual time that the run has taken, in seconds.
    pub fn seconds(&self) -> u64 {
        self.lines.last().map_or(0, |line| line.ended.as_secs())
    }

    /// Describes the promise that the run has broken, if any, after the events that led to it.
    pub fn failure(&self) -> Option<String> {
        let Violation { subject, text } = self.violation.as_ref()?;
        let is_relevant = |line: &&Line| {
            let own = line.subject.as_deref();
            // A listing of a bucket concerns each of its keys.
            own.is_some_and(|own| subject.starts_with(own))
        };
        // What was repeated in vain is shown once.
        let mut lines = self.lines.clone();
        lines.dedup_by(|line, previous| line.text == previous.text);
        let relevant = lines.iter().filter(is_relevant).count();
        let mut to_skip = relevant.saturating_sub(MAX_RELEVANT);

        let mut report = String::new();
        for line in &lines {
            if is_relevant(&line) && to_skip > 0 {
                to_skip -= 1;
            } else if is_relevant(&line) || line.subject.is_none() {
                writeln!(report, "{line}").unwrap();
            }
        }
        write!(report, "VIOLATION at {subject}: {text}").unwrap();
        Some(report)
    }

    /// Describes the first line in which `other` differs from this history, if any.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let length = self.lines.len().max(other.lines.len());
        let at = (0..length).find(|&at| self.lines.get(at) != other.lines.get(at))?;
        let [first, second] = [self, other].map(|history| match history.lines.get(at) {
            Some(line) => line.to_string(),
            None => "(the end)".to_owned(),
        });
        Some(format!("the runs differ in line {at}:\n{first}\n{second}"))
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "{line}")?;
        }
        Ok(())
    }
}
