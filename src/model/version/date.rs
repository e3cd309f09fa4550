//! The date of a version: when its content was uploaded (proposal 0057).
//!
//! A stamp only orders versions. It exceeds every stamp that its version covers, so it may lie far
//! in the future. The date nearly always equals the time in the stamp, so a version stores it only
//! if it does not. It is in [`Version::more`], which earlier releases keep and pass on.

use super::Version;
use crate::stamp::Stamp;
use crate::time::WallTime;

/// The name of the time, in milliseconds since 1970.
const TIME: &str = "date";
/// The name that marks a date as unconfirmed. Its text is empty.
const UNCONFIRMED: &str = "date-unconfirmed";

/// When something was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Date {
    /// The time.
    pub time: WallTime,
    /// False if the writer did not know the network's time. Nothing may be destroyed because of
    /// such a date.
    pub is_confirmed: bool,
}

impl From<Stamp> for Date {
    /// The date of a version that stores none.
    fn from(written: Stamp) -> Self {
        Self {
            time: written.wall(),
            is_confirmed: true,
        }
    }
}

impl Version {
    /// When its content was uploaded.
    pub fn date(&self) -> Date {
        let imported = self.content.imported().map(|imported| imported.date);
        let stored = imported.or_else(|| self.more.get(TIME)?.parse().ok().map(WallTime));
        // No date is later than its stamp, so a peer cannot send one that overflows.
        let time = stored
            .unwrap_or(WallTime(u64::MAX))
            .min(self.written().wall());
        Date {
            time,
            is_confirmed: !self.more.contains_key(UNCONFIRMED),
        }
    }

    /// Sets the date. Call it before the version is signed.
    pub fn set_date(&mut self, date: Date) {
        self.more
            .retain(|name, _| name != TIME && name != UNCONFIRMED);
        if date.time != self.written().wall() {
            self.more.insert(TIME.to_owned(), date.time.0.to_string());
        }
        if !date.is_confirmed {
            self.more.insert(UNCONFIRMED.to_owned(), String::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Content, NodeId, VectorClock};

    #[test]
    fn a_date_is_stored_only_if_the_stamp_does_not_give_it() {
        let stamp = Stamp::at(WallTime(5000));
        let mut version = Version::new(
            stamp,
            NodeId::from_public_key(&[1; 32]),
            Content::Tombstone,
            VectorClock::default(),
        );
        for (time, is_confirmed, stored) in [
            (7, false, 2),
            (5000, false, 1),
            (7, true, 1),
            (5000, true, 0),
        ] {
            let date = Date {
                time: WallTime(time),
                is_confirmed,
            };
            version.set_date(date);
            assert_eq!((version.date(), version.more.len()), (date, stored));
        }
        for text in ["5001", "18446744073709551615", "yesterday"] {
            version.more.insert(TIME.to_owned(), text.to_owned());
            assert_eq!(version.date(), stamp.into(), "{text}");
        }
    }
}
