//! The files of a folder that `cp` and `mv` leave out.

use std::cell::Cell;

use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::paths::matches_wildcards;

use crate::screen::Screen;

/// The patterns of `--exclude`, and how many files they have matched.
pub(crate) struct Exclusions {
    patterns: Vec<String>,
    count: Cell<u64>,
}

/// Parses a pattern of `--exclude`. Refuses the forms that have a meaning in other programs, but
/// not here.
pub(super) fn parse_pattern(text: &str) -> Result<String, &'static str> {
    if text.contains(['?', '[']) || text.contains("**") {
        return Err("the only wildcard is *, and a pattern matches at any depth");
    }
    if text.is_empty() || text.starts_with('/') || text.starts_with("./") {
        return Err("expected a path below the source folder, such as cache or *.tmp");
    }
    Ok(text.trim_end_matches('/').to_owned())
}

impl Exclusions {
    pub(super) fn new(patterns: Vec<String>) -> Self {
        Self {
            patterns,
            count: Cell::new(0),
        }
    }

    /// Returns whether a pattern matches a file, or a folder on its path below the source. As in
    /// rsync, the match may begin at any depth. Counts the file if so.
    pub(crate) fn count_if_excluded(&self, relative_path: &str) -> bool {
        // With slashes at both ends, the first and the last name are like the others.
        let path = format!("/{relative_path}/");
        let matches = |pattern| matches_wildcards(&format!("*/{pattern}/*"), &path);
        let is_excluded = self.patterns.iter().any(matches);
        self.count.update(|count| count + u64::from(is_excluded));
        is_excluded
    }

    /// Says how many files were left out, so that a pattern without effect is noticed.
    pub(super) fn note(&self, screen: &Screen) {
        if !self.patterns.is_empty() {
            screen.note(&format!("excluded {}", counted(self.count.get(), "file")));
        }
    }
}
