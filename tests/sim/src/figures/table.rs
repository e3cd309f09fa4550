//! Formats measurements and their goals as a text table.

use std::fmt::Write;

use crate::meter::{Report, seconds};
use crate::world::World;

/// Figures beside their goals.
#[derive(Debug)]
pub struct Table {
    text: String,
    missed: u64,
}

impl Table {
    /// A table without figures.
    pub fn new(name: &str) -> Self {
        Self {
            text: format!("{name}\n"),
            missed: 0,
        }
    }

    /// All lines, and the number of missed goals.
    pub fn finish(self) -> (String, u64) {
        (self.text, self.missed)
    }

    pub(super) fn line(&mut self, what: std::fmt::Arguments<'_>) {
        let written = writeln!(self.text, "  {what}");
        debug_assert!(written.is_ok(), "writing to a string cannot fail");
    }

    /// Adds a fault that is not a figure, and counts it as a missed goal.
    pub(super) fn missed(&mut self, what: std::fmt::Arguments<'_>) {
        self.missed += 1;
        self.line(what);
    }

    /// A figure that must not exceed its goal.
    pub(super) fn at_most(
        &mut self,
        what: &str,
        figure: u64,
        goal: u64,
        shown: fn(u64) -> String,
        unit: &str,
    ) {
        let verdict = if figure <= goal { "met" } else { "MISSED" };
        self.missed += u64::from(figure > goal);
        self.line(format_args!(
            "{what}: {}{unit}, goal {}{unit}: {verdict}",
            shown(figure),
            shown(goal)
        ));
    }

    /// A time that must not exceed its goal.
    pub fn time(&mut self, what: &str, micros: u64, goal_millis: u64) {
        self.at_most(what, micros, goal_millis * 1000, seconds, " s");
    }

    /// A size that must not exceed its goal.
    pub fn bytes(&mut self, what: &str, bytes: u64, goal: u64) {
        self.at_most(what, bytes, goal, |bytes| bytes.to_string(), " B");
    }

    /// Checks what must hold at the end of every run.
    pub(super) fn sound(&mut self, world: &World) {
        if let Some(failure) = world.failure() {
            self.missed(format_args!("BROKEN: {failure}"));
        }
    }

    /// Lists the calls by kind.
    pub(super) fn calls(&mut self, report: &Report) {
        for (kind, traffic) in &report.calls {
            let calls = traffic.calls;
            let bytes = traffic.bytes();
            self.line(format_args!(
                "  {}: {calls} calls, {bytes} B, {} B a call",
                kind.name(),
                bytes / calls.max(1)
            ));
        }
    }
}
