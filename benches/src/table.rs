//! Prints the result table, which compares the node with the other servers and with the performance
//! goals.

use std::fmt::Display;
use std::io::{self, Write};

/// A measurement that could not be made, or in which a request failed.
#[derive(Debug)]
pub(crate) struct Failed(pub(crate) String);

impl<E: std::error::Error> From<E> for Failed {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// The unit of a row. More is better.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Unit {
    /// Requests a second.
    Requests,
    /// Bytes a second.
    Bytes,
}

impl Unit {
    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::Requests if value >= 10_000.0 => format!("{:.1}k/s", value / 1e3),
            Self::Requests => format!("{value:.0}/s"),
            Self::Bytes => format!("{:.2} GB/s", value / 1e9),
        }
    }
}

/// The goal of a row.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Goal {
    /// This many times the peer's figure in the same run.
    OfPeer(f64),
    /// This many times Garage's figure in the same run. If Garage is not in the run, the second
    /// number counts: the requests a second of Garage 2.5, measured on a machine of this kind.
    OfGarage(f64, f64),
}

/// A row: one load, given to all servers in turn.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(crate) what: String,
    pub(crate) unit: Unit,
    /// The node's figure and its peer's, turn by turn.
    pub(crate) turns: Vec<(f64, f64)>,
    /// Garage's figures, turn by turn; none if it is not in the run.
    pub(crate) garage: Vec<f64>,
    pub(crate) peer: &'static str,
    pub(crate) goal: Goal,
    /// Most memory the node had in the row, in bytes.
    pub(crate) memory: u64,
}

impl Row {
    fn line(&self) -> String {
        let ours = median(self.turns.iter().map(|turn| turn.0));
        let peer = median(self.turns.iter().map(|turn| turn.1));
        let ratio = median(self.turns.iter().map(|(ours, peer)| ours / peer));
        let (held, goal) = match self.goal {
            Goal::OfPeer(factor) => (ratio >= factor, format!("{factor} x {}", self.peer)),
            Goal::OfGarage(factor, recorded) if self.garage.is_empty() => (
                ours >= factor * recorded,
                format!(
                    "{factor} x Garage, recorded: {}",
                    self.unit.show(factor * recorded)
                ),
            ),
            Goal::OfGarage(factor, _) => {
                let ratio = median(
                    self.turns
                        .iter()
                        .zip(&self.garage)
                        .map(|((ours, _), garage)| ours / garage),
                );
                let garage = self.unit.show(median(self.garage.iter().copied()));
                (
                    ratio >= factor,
                    format!("{factor} x Garage, measured: {ratio:.2} x {garage}"),
                )
            }
        };
        let what = &self.what;
        let ours = self.unit.show(ours);
        let theirs = self.unit.show(peer);
        let held = if held { "yes" } else { "**no**" };
        format!(
            "| {what} | {ours} | {} {theirs} | {ratio:.2} | {goal} | {held} | {} MiB |",
            self.peer,
            self.memory >> 20
        )
    }
}

/// The rows, in the order in which they were measured.
#[derive(Debug, Default)]
pub(crate) struct Table(Vec<Row>);

impl Table {
    /// Adds a row, and reports it on standard error.
    pub(crate) fn add(&mut self, row: Row) {
        remark(&row.line());
        self.0.push(row);
    }

    /// Prints all rows.
    pub(crate) fn print(&self) -> Result<(), Failed> {
        let mut out = io::stdout().lock();
        writeln!(
            out,
            "| load | node | peer | ratio | goal | held | node's memory \
             |\n|---|---|---|---|---|---|---|"
        )?;
        for row in &self.0 {
            writeln!(out, "{}", row.line())?;
        }
        Ok(())
    }
}

/// The middle value, or the mean of the two in the middle.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match (
        values.get(values.len().saturating_sub(1) / 2),
        values.get(values.len() / 2),
    ) {
        (Some(below), Some(above)) => f64::midpoint(*below, *above),
        _ => f64::NAN,
    }
}

/// Reports progress on standard error.
pub(crate) fn remark(text: &(impl Display + ?Sized)) {
    // If stderr is closed, the remark is lost, which does no harm.
    drop(writeln!(io::stderr(), "benches: {text}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(turns: &[(f64, f64)], garage: &[f64], goal: Goal) -> String {
        let turns = turns.to_vec();
        let garage = garage.to_vec();
        Row {
            what: "GET".into(),
            unit: Unit::Requests,
            turns,
            garage,
            peer: "nginx",
            goal,
            memory: 30 << 20,
        }
        .line()
    }

    #[test]
    fn the_ratio_is_the_median_of_pairs_and_not_of_lucky_turns() {
        let line = row(
            &[(50.0, 100.0), (60.0, 100.0), (900.0, 1000.0)],
            &[],
            Goal::OfPeer(0.75),
        );
        assert_eq!(
            line,
            "| GET | 60/s | nginx 100/s | 0.60 | 0.75 x nginx | **no** | 30 MiB |"
        );
    }

    #[test]
    fn what_was_recorded_elsewhere_is_called_so() {
        let line = row(&[(20_000.0, 2000.0)], &[], Goal::OfGarage(10.0, 1400.0));
        assert_eq!(
            line,
            "| GET | 20.0k/s | nginx 2000/s | 10.00 | 10 x Garage, recorded: 14.0k/s | yes | 30 \
             MiB |"
        );
    }

    #[test]
    fn garage_in_the_same_run_counts_and_not_what_was_recorded() {
        let line = row(
            &[(900.0, 1000.0), (900.0, 1000.0), (9000.0, 1000.0)],
            &[100.0, 90.0, 1000.0],
            Goal::OfGarage(10.0, 1.0),
        );
        assert_eq!(
            line,
            "| GET | 900/s | nginx 1000/s | 0.90 | 10 x Garage, measured: 9.00 x 100/s | **no** | \
             30 MiB |"
        );
    }

    #[test]
    fn a_median_of_two_lies_between_them() {
        assert!((median([1.0, 2.0].into_iter()) - 1.5).abs() < 1e-9);
        assert!(median([].into_iter()).is_nan());
    }
}
