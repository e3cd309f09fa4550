//! The file with the statistics of this node. It is separate from the store, so nothing in it is
//! replicated, and losing it harms nothing else. All functions block.
//!
//! A row is JSON in a zstd frame with a checksum. A damaged file is replaced by an empty one.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use gossip_cdn_platform::file::{Access, before_access};
use gossip_cdn_schema::site::traffic::{Counts, Subject};
use redb::{
    Database, Error, ReadTransaction, ReadableDatabase as _, ReadableTable as _, Table,
    TableDefinition, TableError, WriteTransaction,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::periods::{self, Resolution, Window, start_of};
use crate::summary::{Merge, Summary};

/// The key of a row: the subject, the length of the period, and its start. Times are in seconds.
type Key<'a> = (&'a str, u64, u64);
type Definition = TableDefinition<'static, Key<'static>, &'static [u8]>;

const SERIES: Definition = TableDefinition::new("series");
const SUMMARIES: Definition = TableDefinition::new("summaries");
/// The memory for the pages of the file, in bytes.
const CACHE_BYTES: usize = 1 << 20;

/// Summaries by the beginning of their minute, and by their subject.
pub(crate) type Minutes = BTreeMap<u64, BTreeMap<Subject, Summary>>;

/// The traffic of one subject in a window.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    pub(crate) summary: Summary,
    /// The counts of each period that had requests, by the start of the period.
    pub(crate) series: BTreeMap<u64, Counts>,
}

/// The database file with this node's statistics.
pub(crate) struct TrafficFile {
    path: PathBuf,
    /// `None` before its first use, and after an error.
    database: Option<Database>,
}

impl TrafficFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            database: None,
        }
    }

    /// Adds the summaries of `minutes` to all periods that contain them, in one durable
    /// transaction.
    pub(crate) fn add(&mut self, minutes: &Minutes) -> Result<(), Error> {
        self.with_database(Access::Write, |database| {
            let transaction = database.begin_write()?;
            for (&minute, subjects) in minutes {
                let mut series = transaction.open_table(SERIES)?;
                let mut summaries = transaction.open_table(SUMMARIES)?;
                for (subject, summary) in subjects {
                    let name = subject.to_string();
                    merge_into(
                        &mut series,
                        &periods::SERIES,
                        &name,
                        minute,
                        &summary.counts,
                    )?;
                    merge_into(&mut summaries, &periods::SUMMARIES, &name, minute, summary)?;
                }
            }
            Ok(transaction.commit()?)
        })
    }

    /// Returns the saved traffic of `subject` in `window`.
    pub(crate) fn read(&mut self, subject: &Subject, window: Window) -> Result<Excerpt, Error> {
        let mut excerpt = Excerpt::default();
        if !self.path.exists() {
            return Ok(excerpt);
        }

        let name = subject.to_string();
        let keys_in_window =
            |step| (name.as_str(), step, window.from)..=(name.as_str(), step, window.last);
        self.with_database(Access::Read, |database| {
            let transaction = database.begin_read()?;
            let summary_keys = keys_in_window(window.summary_step);
            visit_rows(&transaction, SUMMARIES, summary_keys, |_, summary| {
                excerpt.summary.merge(&summary);
            })?;
            let series_keys = keys_in_window(window.series_step);
            visit_rows(&transaction, SERIES, series_keys, |start, counts| {
                excerpt.series.insert(start, counts);
            })
        })?;
        Ok(excerpt)
    }

    /// Removes the periods that have expired at `now`, which is in seconds since 1970.
    pub(crate) fn expire(&mut self, now: u64) -> Result<(), Error> {
        if !self.path.exists() {
            return Ok(());
        }
        self.with_database(Access::Write, |database| {
            let transaction = database.begin_write()?;
            remove_expired(&transaction, SERIES, &periods::SERIES, now)?;
            remove_expired(&transaction, SUMMARIES, &periods::SUMMARIES, now)?;
            Ok(transaction.commit()?)
        })
    }

    pub(crate) fn close(&mut self) {
        self.database = None;
    }

    /// Runs `work` on the database. If the file turns out to be damaged, this fails and deletes
    /// the file, so that the next call starts with an empty one.
    fn with_database(
        &mut self,
        access: Access,
        work: impl FnOnce(&Database) -> Result<(), Error>,
    ) -> Result<(), Error> {
        // redb may panic at a damaged page.
        let result = match catch_unwind(AssertUnwindSafe(|| self.open_and_run(access, work))) {
            Ok(result) => result,
            Err(_panic) => Err(Error::Corrupted("a page is not valid".to_owned())),
        };
        if let Err(error) = &result
            && !is_os_error(error)
        {
            tracing::error!(
                file = %self.path.display(),
                "the statistics of this node are damaged, and begin again: {error}"
            );
            std::fs::remove_file(&self.path)?;
        }
        result
    }

    /// Opens the database if necessary, and runs `work` on it. It stays open only if `work`
    /// succeeds.
    fn open_and_run(
        &mut self,
        access: Access,
        work: impl FnOnce(&Database) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let open_database = self.database.take();
        before_access(&self.path, access)?;
        let database = match open_database {
            Some(database) => database,
            None => Database::builder()
                .set_cache_size(CACHE_BYTES)
                .create(&self.path)?,
        };
        work(&database)?;
        self.database = Some(database);
        Ok(())
    }
}

/// Returns whether `error` comes from the operating system, such as a full disk, rather than from
/// the content of the file.
fn is_os_error(error: &Error) -> bool {
    if let Error::Io(cause) = error {
        return cause.raw_os_error().is_some();
    }
    matches!(error, Error::PreviousIo)
}

/// Adds `value` to the row of the period that contains `minute`, once for each resolution.
fn merge_into<T: Merge + Serialize + DeserializeOwned>(
    table: &mut Table<'_, Key<'static>, &'static [u8]>,
    resolutions: &[Resolution],
    subject: &str,
    minute: u64,
    value: &T,
) -> Result<(), Error> {
    for resolution in resolutions {
        let key = (subject, resolution.step, start_of(minute, resolution.step));
        let mut sum = match table.get(key)? {
            Some(row) => decode(row.value())?,
            None => T::default(),
        };
        sum.merge(value);
        table.insert(key, encode(&sum)?.as_slice())?;
    }
    Ok(())
}

/// Removes the rows of `table` that are older than their resolution keeps them.
fn remove_expired(
    transaction: &WriteTransaction,
    table: Definition,
    resolutions: &[Resolution],
    now: u64,
) -> Result<(), Error> {
    transaction
        .open_table(table)?
        .retain(|(_, step, start), _| {
            let age = now.saturating_sub(start);
            resolutions
                .iter()
                .any(|resolution| resolution.step == step && age < resolution.retention)
        })?;
    Ok(())
}

/// Calls `on_row` with the start of the period and the decoded value of each row in `keys`. A table
/// that does not exist has no rows.
fn visit_rows<T: DeserializeOwned>(
    transaction: &ReadTransaction,
    table: Definition,
    keys: RangeInclusive<Key<'_>>,
    mut on_row: impl FnMut(u64, T),
) -> Result<(), Error> {
    let table = match transaction.open_table(table) {
        Ok(table) => table,
        Err(TableError::TableDoesNotExist(_)) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    for row in table.range(keys)? {
        let (key, value) = row?;
        let (_, _, start) = key.value();
        on_row(start, decode(value.value())?);
    }
    Ok(())
}

/// Serializes `value` as JSON in a zstd frame with a checksum.
pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(value)?;
    let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
    encoder.include_checksum(true)?;
    encoder.set_pledged_src_size(Some(json.len() as u64))?;
    encoder.write_all(&json)?;
    encoder.finish()
}

/// Parses what [`encode`] has written. Fails if the checksum does not match.
pub(crate) fn decode<T: DeserializeOwned>(row: &[u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(&zstd::decode_all(row)?)?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use gossip_cdn_protocol::WallTime;

    use super::*;
    use crate::periods::HOUR;

    /// Half past eleven at night.
    const NOW: u64 = 20_000 * 24 * HOUR - HOUR / 2;

    fn one_request_each(hours_ago: &[u64]) -> Minutes {
        let mut summary = Summary::default();
        summary.counts.requests = 1;
        hours_ago
            .iter()
            .map(|hours| {
                (
                    NOW - hours * HOUR,
                    [(Subject::Blobs, summary.clone())].into(),
                )
            })
            .collect()
    }

    fn requests(file: &mut TrafficFile, hours: u64) -> u64 {
        let excerpt = file
            .read(
                &Subject::Blobs,
                Window::ending(WallTime(NOW * 1000), Duration::from_hours(hours)).unwrap(),
            )
            .unwrap();
        assert_eq!(
            excerpt
                .series
                .values()
                .map(|counts| counts.requests)
                .sum::<u64>(),
            excerpt.summary.counts.requests
        );
        excerpt.summary.counts.requests
    }

    #[test]
    fn each_range_has_its_requests_until_they_expire() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = TrafficFile::new(folder.path().join("file"));
        file.add(&one_request_each(&[0, 2, 24, 48, 90 * 24 + 23, 91 * 24]))
            .unwrap();
        file.add(&one_request_each(&[0])).unwrap();
        file.expire(NOW).unwrap();
        assert_eq!(
            [1, 2, 24, 48, 90 * 24].map(|hours| requests(&mut file, hours)),
            [2, 3, 4, 5, 6]
        );
        file.expire(NOW + 92 * 24 * HOUR).unwrap();
        assert_eq!(
            [1, 24, 90 * 24].map(|hours| requests(&mut file, hours)),
            [0; 3]
        );
    }

    #[test]
    fn a_damaged_file_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = TrafficFile::new(folder.path().join("file"));
        std::fs::write(&file.path, [7; 8192]).unwrap();
        assert!(file.add(&one_request_each(&[0])).is_err());
        file.add(&one_request_each(&[0])).unwrap();
        assert_eq!(requests(&mut file, 1), 1);
    }
}
