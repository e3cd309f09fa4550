//! Writes a count in the singular or the plural, for messages to users.

use std::fmt::Display;

/// Formats a number with its noun, such as "1 file" or "2 files".
pub fn counted<N: Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let ending = if number == 1.into() { "" } else { "s" };
    format!("{number} {noun}{ending}")
}
