//! Writes a count in the singular or the plural, for messages to users.

use std::fmt::Display;

/// A number with its noun, such as "1 file" or "2 files".
pub fn counted<N: Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    format!(
        "{number} {noun}{}",
        if number == 1.into() { "" } else { "s" }
    )
}
