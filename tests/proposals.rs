//! Checks that every proposal has the format that `proposals/README.md` describes, and is listed in
//! the index there.

use std::fs;
use std::path::Path;

/// The sections that a proposal may have, in their order.
const SECTIONS: [&str; 9] = [
    "Summary",
    "Problem",
    "Decision",
    "Invariants",
    "Walk-through",
    "Alternatives and why not",
    "Costs and limits",
    "Failure cases",
    "Open questions",
];

const MAX_LINES: usize = 249;
/// A superseded proposal only points to its successor.
const MAX_LINES_IF_SUPERSEDED: usize = 10;

/// A way in which a proposal can depart from the format.
#[derive(Debug, PartialEq, Eq)]
enum Violation {
    /// The first line is not `# NNNN: Title`, with the number from the name of the file.
    Title,
    /// The third line is not a known status.
    Status,
    /// The summary does not follow the status directly.
    Summary,
    /// This section is unknown, repeated or out of order.
    Section(String),
    /// The proposal has too many lines.
    Length,
    /// The index does not list the proposal under its title.
    Index,
}

/// Checks the proposal that has this file name and text. `index` is the text of the README.
fn violations(name: &str, text: &str, index: &str) -> Vec<Violation> {
    let lines: Vec<&str> = text.lines().collect();
    let line = |number: usize| lines.get(number - 1).copied().unwrap_or_default();
    let mut found = Vec::new();

    let number = name.split('-').next().unwrap_or_default();
    match line(1).strip_prefix(&format!("# {number}: ")) {
        None => found.push(Violation::Title),
        Some(title) => {
            if !index.contains(&format!("\n- [{number}]({name}) {title}")) {
                found.push(Violation::Index);
            }
        }
    }

    let status = line(3);
    let is_superseded = status.starts_with("Status: superseded by [");
    let is_current =
        status.starts_with("Status: proposed.") || status.starts_with("Status: built.");
    if !is_superseded && !is_current {
        found.push(Violation::Status);
    }
    if !is_superseded && (line(5) != "## Summary" || line(7).is_empty()) {
        found.push(Violation::Summary);
    }

    if let Some(section) = first_misplaced_section(&lines) {
        found.push(Violation::Section(section.to_owned()));
    }

    let max_lines = if is_superseded {
        MAX_LINES_IF_SUPERSEDED
    } else {
        MAX_LINES
    };
    if lines.len() > max_lines {
        found.push(Violation::Length);
    }
    found
}

/// Returns the first section that is unknown, repeated or out of order.
fn first_misplaced_section<'a>(lines: &[&'a str]) -> Option<&'a str> {
    // Each search consumes the sections up to its match, so only later ones can follow.
    let mut remaining = SECTIONS.into_iter();
    lines
        .iter()
        .filter_map(|line| line.strip_prefix("## "))
        .find(|section| !remaining.any(|known| known == *section))
}

#[test]
fn every_proposal_has_the_format() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("proposals");
    let index = fs::read_to_string(folder.join("README.md")).unwrap();
    let mut report = Vec::new();
    for entry in fs::read_dir(&folder).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name == "README.md" || name.starts_with('.') {
            continue;
        }
        let text = fs::read_to_string(folder.join(&name)).unwrap();
        for violation in violations(&name, &text, &index) {
            report.push(format!("proposals/{name}: {violation:?}"));
        }
    }
    assert!(report.is_empty(), "\n{}\n", report.join("\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROPOSAL: &str = "# 0001: Tea\n\nStatus: built.\n\n## Summary\n\nWe drink tea.\n\n\
                            ## Decision\n\n### Milk\n\n## Open questions\n";

    fn check(text: &str) -> Vec<Violation> {
        violations(
            "0001-tea.md",
            text,
            "# Proposals\n- [0001](0001-tea.md) Tea\n",
        )
    }

    #[test]
    fn a_proposal_may_omit_sections_and_add_subsections() {
        assert_eq!(check(PROPOSAL), []);
    }

    #[test]
    fn each_departure_from_the_format_is_found() {
        let section = |name: &str| Violation::Section(name.to_owned());
        for (old, new, violation) in [
            ("# 0001: Tea", "# 0001 Tea", Violation::Title),
            ("# 0001: Tea", "# 0002: Tea", Violation::Title),
            ("# 0001: Tea", "# 0001: Coffee", Violation::Index),
            ("built", "nearly done", Violation::Status),
            ("## Summary", "## Problem", Violation::Summary),
            ("We drink tea.", "", Violation::Summary),
            ("## Decision", "## Design", section("Design")),
            ("## Open questions", "## Decision", section("Decision")),
            ("## Open questions", "## Problem", section("Problem")),
        ] {
            assert_eq!(check(&PROPOSAL.replace(old, new)), [violation], "{new}");
        }
    }

    #[test]
    fn a_long_proposal_is_found() {
        let full = PROPOSAL.to_owned() + &"\n".repeat(MAX_LINES - PROPOSAL.lines().count());
        assert_eq!(check(&full), []);
        assert_eq!(check(&format!("{full}\n")), [Violation::Length]);
    }

    #[test]
    fn a_superseded_proposal_must_be_only_a_pointer() {
        let status = "Status: superseded by [0002](0002-coffee.md).";
        assert_eq!(check(&format!("# 0001: Tea\n\n{status}\n")), []);
        assert_eq!(
            check(&PROPOSAL.replace("Status: built.", status)),
            [Violation::Length]
        );
    }
}
