//! The file with the statistics of this node. It is apart from the store, so nothing in it is
//! replicated, and its loss harms nothing else. All functions block.
//!
//! A row is JSON in a zstd frame with a checksum. A damaged file is replaced by an empty one.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use gossip_cdn_schema::site::traffic::{Counts, Subject};
use redb::{
    Database, Error, ReadTransaction, ReadableDatabase as _, ReadableTable as _, Table,
    TableDefinition, TableError,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::periods::{self, Resolution, Window, start_of};
use crate::summary::{Merge, Summary};

/// The subject, the length of the period, and its beginning.
type Key<'a> = (&'a str, u64, u64);
type Definition = TableDefinition<'static, Key<'static>, &'static [u8]>;

const SERIES: Definition = TableDefinition::new("series");
const SUMMARIES: Definition = TableDefinition::new("summaries");
/// The memory for the pages of the file, in bytes.
const CACHE: usize = 1 << 20;

/// Summaries by the beginning of their minute, and by their subject.
pub(crate) type Minutes = BTreeMap<u64, BTreeMap<Subject, Summary>>;

/// The traffic of one subject in a window.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    pub(crate) summary: Summary,
    /// By the beginning of each period that had requests.
    pub(crate) series: BTreeMap<u64, Counts>,
}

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

    /// Adds all of these to their periods durably, or none.
    pub(crate) fn add(&mut self, minutes: &Minutes) -> Result<(), Error> {
        self.with_database(|database| {
            let transaction = database.begin_write()?;
            for (minute, subjects) in minutes {
                let mut series = transaction.open_table(SERIES)?;
                let mut summaries = transaction.open_table(SUMMARIES)?;
                for (subject, summary) in subjects {
                    merge_into(
                        &mut series,
                        &periods::SERIES,
                        &subject.to_string(),
                        *minute,
                        &summary.counts,
                    )?;
                    merge_into(
                        &mut summaries,
                        &periods::SUMMARIES,
                        &subject.to_string(),
                        *minute,
                        summary,
                    )?;
                }
            }
            Ok(transaction.commit()?)
        })
    }

    pub(crate) fn read(&mut self, subject: &Subject, window: Window) -> Result<Excerpt, Error> {
        let mut excerpt = Excerpt::default();
        if self.path.exists() {
            let name = subject.to_string();
            let ends = |step| [window.from, window.last].map(|start| (name.as_str(), step, start));
            self.with_database(|database| {
                let transaction = database.begin_read()?;
                visit(
                    &transaction,
                    SUMMARIES,
                    ends(window.summary_step),
                    |_, summary| excerpt.summary.merge(&summary),
                )?;
                visit(
                    &transaction,
                    SERIES,
                    ends(window.series_step),
                    |start, counts| _ = excerpt.series.insert(start, counts),
                )
            })?;
        }
        Ok(excerpt)
    }

    /// Removes the periods that are no longer kept at that time.
    pub(crate) fn expire(&mut self, now: u64) -> Result<(), Error> {
        if !self.path.exists() {
            return Ok(());
        }
        self.with_database(|database| {
            let transaction = database.begin_write()?;
            for (table, resolutions) in [
                (SERIES, &periods::SERIES[..]),
                (SUMMARIES, &periods::SUMMARIES),
            ] {
                let is_kept = |step, age| {
                    resolutions
                        .iter()
                        .any(|resolution| resolution.step == step && age < resolution.kept)
                };
                transaction
                    .open_table(table)?
                    .retain(|(_, step, start), _| is_kept(step, now.saturating_sub(start)))?;
            }
            Ok(transaction.commit()?)
        })
    }

    pub(crate) fn close(&mut self) {
        self.database = None;
    }

    fn with_database(
        &mut self,
        work: impl FnOnce(&Database) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let attempt = || {
            let database = self.database.take().map_or_else(
                || Database::builder().set_cache_size(CACHE).create(&self.path),
                Ok,
            )?;
            work(&database).map(|()| self.database = Some(database))
        };
        // The library may panic at a damaged page.
        let result = catch_unwind(AssertUnwindSafe(attempt))
            .unwrap_or_else(|_| Err(Error::Corrupted("a page is not valid".to_owned())));
        let is_of_system = |error: &Error| {
            matches!(error, Error::PreviousIo)
                || matches!(error, Error::Io(cause) if cause.raw_os_error().is_some())
        };
        if let Some(error) = result.as_ref().err().filter(|error| !is_of_system(error)) {
            tracing::error!(file = %self.path.display(), "the statistics of this node are damaged, and begin again: {error}");
            std::fs::remove_file(&self.path)?;
        }
        result
    }
}

fn merge_into<T: Merge + Serialize + DeserializeOwned>(
    table: &mut Table<'_, Key<'static>, &'static [u8]>,
    resolutions: &[Resolution],
    subject: &str,
    minute: u64,
    more: &T,
) -> Result<(), Error> {
    for Resolution { step, .. } in resolutions {
        let key = (subject, *step, start_of(minute, *step));
        let mut sum: T = table
            .get(key)?
            .map(|row| decode(row.value()))
            .transpose()?
            .unwrap_or_default();
        sum.merge(more);
        table.insert(key, encode(&sum)?.as_slice())?;
    }
    Ok(())
}

fn visit<T: DeserializeOwned>(
    transaction: &ReadTransaction,
    table: Definition,
    [first, last]: [Key<'_>; 2],
    mut on_row: impl FnMut(u64, T),
) -> Result<(), Error> {
    let table = match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(()),
        opened => opened?,
    };
    for row in table.range(first..=last)? {
        let (key, value) = row?;
        on_row(key.value().2, decode(value.value())?);
    }
    Ok(())
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(value)?;
    let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
    encoder.include_checksum(true)?;
    encoder.set_pledged_src_size(Some(json.len() as u64))?;
    encoder.write_all(&json)?;
    encoder.finish()
}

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
