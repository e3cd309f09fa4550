//! The operator's statement that one change of the network secret is routine, and follows no theft.
//!
//! It names both keys of the network. So it cannot apply to a later change, even if it is left in
//! the settings of a node.

use std::fmt;
use std::str::FromStr;

use crate::ids::{NameError, PublicKey};

/// A change from one key of a network to another, which keeps access keys and shared links. It is
/// not secret. Its text is the fingerprints of both keys, such as `5f0a9fa1-7c1c8d6e`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoutineChange {
    old: u32,
    new: u32,
}

impl RoutineChange {
    /// Names the change from the network's key `old` to its key `new`.
    pub fn between(old: PublicKey, new: PublicKey) -> Self {
        Self {
            old: old.fingerprint(),
            new: new.fingerprint(),
        }
    }
}

impl fmt::Display for RoutineChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{:08x}", self.old, self.new)
    }
}

impl FromStr for RoutineChange {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        const EXPECTED: &str =
            "the value that `gossip-cdn secret --rotate` prints, such as 5f0a9fa1-7c1c8d6e";
        let parse = || {
            let (old, new) = text.split_once('-')?;
            Some(Self {
                old: u32::from_str_radix(old, 16).ok()?,
                new: u32::from_str_radix(new, 16).ok()?,
            })
        };
        // Accept only the spelling that `Display` writes.
        parse()
            .filter(|change| change.to_string() == text)
            .ok_or_else(|| NameError::new(text, EXPECTED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_printed_text_is_a_change() {
        let change = RoutineChange::between(PublicKey([1; 32]), PublicKey([0xab; 32]));
        assert_eq!(change.to_string(), "01010101-abababab");
        assert_eq!("01010101-abababab".parse().ok(), Some(change));
        for text in ["true", "1", "01010101", "1010101-abababab", "01010101-"] {
            assert!(text.parse::<RoutineChange>().is_err(), "{text}");
        }
    }
}
