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
    /// Returns the date of a version that stores none.
    fn from(written: Stamp) -> Self {
        Self {
            time: written.wall(),
            is_confirmed: true,
        }
    }
}

impl Version {
    /// Returns when this version's content was uploaded. That is the date from an import, or else
    /// the date that the version stores, or else the time in the stamp of the upload.
    pub fn date(&self) -> Date {
        let explicit_time = match self.content.imported() {
            Some(imported) => Some(imported.date),
            None => self.stored_time(),
        };
        let stamp_time = self.written().wall();
        // No date is later than its stamp, so a peer cannot send one that overflows.
        let time = explicit_time.unwrap_or(stamp_time).min(stamp_time);
        Date {
            time,
            is_confirmed: !self.more.contains_key(UNCONFIRMED),
        }
    }

    /// Returns the time that [`Self::set_date`] has stored, if any.
    fn stored_time(&self) -> Option<WallTime> {
        let millis = self.more.get(TIME)?.parse().ok()?;
        Some(WallTime(millis))
    }

    /// Sets the date of this version. The time is stored only if it differs from the time in the
    /// stamp. Call this before the version is signed.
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
