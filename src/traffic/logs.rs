//! Gathers the lines of access logs into batches, and stores each batch as a file.
//!
//! 1. After the first attempt to store a batch, its lines and its key never change, so a retry
//!    stores no line twice.
//! 2. If too many lines are waiting, new ones are dropped and counted. One log that fails leaves
//!    room for the others.
//! 3. Lines that are still waiting when the node stops are saved locally, and stored after its next
//!    start.
//! 4. The lines of a batch that do not fit into the size limit of its log are dropped and counted.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use futures_util::{StreamExt as _, stream};
use gossip_cdn_platform::clock;
use gossip_cdn_platform::file::replace;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::bucket::Incarnation;
use gossip_cdn_protocol::model::owner::access_log::{AccessLog, LineFormat};
use gossip_cdn_schema::site::requests::RequestLine;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::{Error, Service};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::Traffic;
use crate::database::{decode, encode};

/// A batch is stored as soon as another line would make it larger than this.
const BATCH_BYTES: usize = 4 << 20;
/// A batch that is not full is stored when it is this old.
const BATCH_AGE: Duration = Duration::from_secs(30);
/// The maximum number of waiting batches of one subject.
const MAX_BATCHES: usize = 8;
/// The maximum size of all waiting batches together.
const MAX_BYTES: usize = 64 << 20;
/// How often the settings are read, and the due batches are stored.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// The maximum number of files that are stored at the same time.
const CONCURRENT_FILES: usize = 4;

/// The access logs of a node: their settings, and the lines that are not stored yet.
#[derive(Default)]
pub(crate) struct Logs {
    /// The file that holds the waiting batches between a stop and the next start.
    file: PathBuf,
    settings: RwLock<BTreeMap<String, AccessLog>>,
    /// The incarnation of the bucket that each log is about.
    buckets: RwLock<BTreeMap<String, Incarnation>>,
    waiting: Mutex<Waiting>,
    /// Held while batches are stored.
    storing: tokio::sync::Mutex<()>,
}

/// The batches that are not stored yet.
#[derive(Default)]
struct Waiting {
    /// The batches of each subject, oldest first. No queue is empty.
    queues: BTreeMap<Subject, VecDeque<Batch>>,
    bytes: usize,
}

/// Lines that are stored together as one file.
#[derive(Clone, Serialize, Deserialize)]
struct Batch {
    log: AccessLog,
    key: String,
    text: String,
    lines: u64,
    /// The time of the next attempt to store the batch.
    #[serde(skip, default = "Instant::now")]
    due: Instant,
    /// Whether an attempt to store the batch has started. After that, it gets no more lines.
    is_tried: bool,
    /// Why the last attempt has failed.
    error: Option<String>,
}

impl Batch {
    /// Returns whether a line of `length` bytes for `log` can be appended.
    fn accepts(&self, log: &AccessLog, length: usize) -> bool {
        !self.is_tried && self.log == *log && self.text.len() + length <= BATCH_BYTES
    }
}

impl Logs {
    /// Creates the logs, with the batches that the node saved in `folder` when it last stopped.
    /// Blocks.
    pub(crate) fn open(folder: &Path) -> Self {
        let file = folder.join("unstored-access-logs");
        let queues = match take_saved_batches(&file) {
            Ok(queues) => queues,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => {
                tracing::warn!(
                    "the last lines of the access logs before this start are lost: {error}"
                );
                BTreeMap::new()
            }
        };
        let bytes = queues
            .values()
            .flatten()
            .map(|batch| batch.text.len())
            .sum();
        Self {
            file,
            waiting: Mutex::new(Waiting { queues, bytes }),
            ..Self::default()
        }
    }

    /// Returns the settings of the access log of `subject`, or `None` if it has no log.
    pub(crate) fn settings_of(&self, subject: &Subject) -> Option<AccessLog> {
        self.settings.read().get(subject.name()?).cloned()
    }

    /// Returns whether the log of `subject` has ended, because its bucket was removed or replaced
    /// since the settings were read. Also returns true if the bucket cannot be read.
    pub(crate) fn has_ended(&self, service: &Service, subject: &Subject) -> bool {
        let name = subject.name().unwrap_or_default();
        // Only a log about a bucket has an incarnation, and can end in this way.
        let Some(incarnation) = self.buckets.read().get(name).copied() else {
            return false;
        };
        match service.buckets.is_incarnation(name, incarnation) {
            Ok(true) => false,
            Ok(false) | Err(_) => true,
        }
    }

    /// Adds a line to the newest batch of `subject`, or starts a new batch. Returns false if there
    /// is no room for the line.
    pub(crate) fn push(
        &self,
        subject: &Subject,
        log: &AccessLog,
        line: &RequestLine,
        now: WallTime,
    ) -> bool {
        let text = format_line(log.format, line, now);
        let mut waiting = self.waiting.lock();
        let Waiting { queues, bytes } = &mut *waiting;
        if *bytes + text.len() > MAX_BYTES {
            return false;
        }

        let queue = queues.entry(subject.clone()).or_default();
        if let Some(newest) = queue.back_mut()
            && newest.accepts(log, text.len())
        {
            newest.text += &text;
            newest.lines += 1;
            *bytes += text.len();
            return true;
        }

        if queue.len() >= MAX_BATCHES {
            return false;
        }
        // The previous batch gets no more lines, so there is no reason to wait with it.
        if let Some(previous) = queue.back_mut()
            && !previous.is_tried
        {
            previous.due = Instant::now();
        }
        *bytes += text.len();
        queue.push_back(Batch {
            log: log.clone(),
            key: new_file_key(subject, log.format, now),
            text,
            lines: 1,
            due: Instant::now() + BATCH_AGE,
            is_tried: false,
            error: None,
        });
        true
    }

    /// Returns the current errors of the logs whose subjects `is_included` selects. Each text reads
    /// as a sentence once the node's name is put before it.
    pub(crate) fn errors(&self, is_included: impl Fn(&Subject) -> bool) -> Vec<String> {
        let waiting = self.waiting.lock();
        waiting
            .queues
            .iter()
            .filter(|(subject, _)| is_included(subject))
            .filter_map(|(_, queue)| queue.front()?.error.clone())
            .collect()
    }

    /// If the oldest batch of `subject` is due by `due_by`, marks it as tried and returns a copy.
    fn start_attempt(&self, subject: &Subject, due_by: Instant) -> Option<Batch> {
        let mut waiting = self.waiting.lock();
        let batch = waiting.queues.get_mut(subject)?.front_mut()?;
        if batch.due > due_by {
            return None;
        }
        batch.is_tried = true;
        Some(batch.clone())
    }

    /// Records why the oldest batch of `subject` could not be stored, and when to try again.
    fn schedule_retry(&self, subject: &Subject, error: String) {
        let mut waiting = self.waiting.lock();
        if let Some(batch) = waiting
            .queues
            .get_mut(subject)
            .and_then(VecDeque::front_mut)
        {
            batch.due = Instant::now() + RETRY_PAUSE;
            batch.error = Some(error);
        }
    }

    /// Removes the oldest batch of `subject`.
    fn remove_first(&self, subject: &Subject) {
        let mut waiting = self.waiting.lock();
        if let Some(batch) = waiting
            .queues
            .get_mut(subject)
            .and_then(VecDeque::pop_front)
        {
            waiting.bytes -= batch.text.len();
        }
        waiting.queues.retain(|_, queue| !queue.is_empty());
    }
}

/// Reads and deletes the file that [`Traffic::save_logs`] has written.
fn take_saved_batches(file: &Path) -> io::Result<BTreeMap<Subject, VecDeque<Batch>>> {
    let bytes = fs::read(file)?;
    fs::remove_file(file)?;
    let queues: Vec<(Subject, VecDeque<Batch>)> = decode(&bytes)?;
    Ok(queues.into_iter().collect())
}

impl Traffic {
    /// Reads the settings of the access logs. Call it before the first request.
    pub fn refresh_logs(&self, service: &Service) {
        if let Ok(settings) = service.owner_settings() {
            // The logs are replaced first. Otherwise a request could find a log that has ended
            // without its incarnation, and `has_ended` would return false.
            *self.logs.settings.write() = settings.access_logs;
            *self.logs.buckets.write() = settings.incarnations;
        }
    }

    /// Reads the settings and stores the due batches at intervals. Never returns.
    pub async fn keep_logs(&self, service: &Service) {
        loop {
            sleep(POLL_INTERVAL).await;
            self.refresh_logs(service);
            self.store_batches(service, Instant::now()).await;
        }
    }

    /// Makes one attempt to store all waiting lines, even those that are not due yet.
    pub async fn flush_logs(&self, service: &Service) {
        self.store_batches(service, Instant::now() + BATCH_AGE)
            .await;
    }

    /// Moves all waiting batches to a local file, from which the next start takes them.
    pub(crate) async fn save_logs(&self) -> io::Result<()> {
        let waiting = std::mem::take(&mut *self.logs.waiting.lock());
        if waiting.queues.is_empty() {
            return Ok(());
        }
        let queues: Vec<_> = waiting.queues.into_iter().collect();
        let file = self.logs.file.clone();
        spawn_blocking(move || replace(&file, &file.with_extension("new"), &encode(&queues)?))
            .await??;
        Ok(())
    }

    /// Stores the batches of all subjects that are due by `due_by`. Only one call runs at a time.
    async fn store_batches(&self, service: &Service, due_by: Instant) {
        let _storing = self.logs.storing.lock().await;
        let subjects: Vec<Subject> = self.logs.waiting.lock().queues.keys().cloned().collect();
        stream::iter(subjects)
            .for_each_concurrent(CONCURRENT_FILES, async |subject| {
                Box::pin(self.store_queue(service, &subject, due_by)).await
            })
            .await;
    }

    /// Stores the due batches of `subject`, oldest first.
    ///
    /// A batch that fails is retried later, and the others wait behind it. But it is dropped if the
    /// log has been turned off, or now goes to another bucket.
    async fn store_queue(&self, service: &Service, subject: &Subject, due_by: Instant) {
        while let Some(batch) = self.logs.start_attempt(subject, due_by) {
            let bucket = &batch.log.to;
            if let Err(error) = self.store_batch(service, subject, &batch).await {
                let (_, _, reason) = error.describe();
                let why =
                    format!("cannot store the access log of the {subject} in {bucket}: {reason}");
                let is_first_failure = batch.error.is_none();
                if is_first_failure {
                    tracing::warn!("{why}");
                }

                let current_settings = self.logs.settings_of(subject);
                if current_settings.is_some_and(|log| log.to == *bucket) {
                    self.logs.schedule_retry(subject, why);
                    return;
                }
                self.count_dropped(subject, service.now(), batch.lines);
            }
            self.logs.remove_first(subject);
        }
    }

    /// Stores as many lines of a batch as its log has room for, and counts the others as dropped.
    async fn store_batch(
        &self,
        service: &Service,
        subject: &Subject,
        batch: &Batch,
    ) -> Result<(), Error> {
        let Batch { log, key, .. } = batch;
        let name = subject.name().unwrap_or_default();
        // The key ends in `DAY/FILE`: see `new_file_key`.
        let day = key.rsplit('/').nth(1).unwrap_or_default();
        let room = service.room_for_log_file(name, log, day, key).await?;

        let (kept, dropped) = split_lines(&batch.text, room);
        if !kept.is_empty() {
            let lines = kept.to_owned().into();
            service.store_log_file(&log.to, key, lines).await?;
        }
        if !dropped.is_empty() {
            self.count_dropped(subject, service.now(), dropped.lines().count() as u64);
        }
        Ok(())
    }
}

/// Splits `text` into the whole lines that fit into `room` bytes, and the rest.
fn split_lines(text: &str, room: u64) -> (&str, &str) {
    let room = usize::try_from(room).unwrap_or(usize::MAX).min(text.len());
    let last_break = text.as_bytes()[..room]
        .iter()
        .rposition(|byte| *byte == b'\n');
    text.split_at(last_break.map_or(0, |at| at + 1))
}

/// Returns a unique key for a log file whose first line is from `start`, such as
/// `access-logs/www/site/2026-05-17/093000-5f0a9fa1c2d4e6b8.jsonl`.
fn new_file_key(subject: &Subject, format: LineFormat, start: WallTime) -> String {
    let folder = AccessLog::folder(subject.name().unwrap_or_default());
    let kind = subject.kind();
    let mut time = rfc3339(start).replace('T', "/").replace(':', "");
    time.truncate("YYYY-MM-DD/hhmmss".len());
    // Without random bytes, the key is unique only among those of other seconds.
    let random = u64::from_be_bytes(clock::random_bytes().unwrap_or_default());
    let extension = match format {
        LineFormat::Json => "jsonl",
        LineFormat::Combined => "log",
    };
    format!("{folder}{kind}/{time}-{random:016x}.{extension}")
}

/// Formats a request as a line of an access log, including the line break.
fn format_line(format: LineFormat, line: &RequestLine, now: WallTime) -> String {
    match format {
        LineFormat::Json => serde_json::to_string(line).expect("a line is JSON") + "\n",
        LineFormat::Combined => format_combined(line, now),
    }
}

/// Formats a request in the Combined Log Format of Apache and nginx.
fn format_combined(line: &RequestLine, now: WallTime) -> String {
    let RequestLine {
        client,
        status,
        bytes,
        ..
    } = line;
    let time = format_combined_time(now);
    let request = quoted(&format!("{} {} {}", line.method, line.path, line.protocol));
    let referrer = match &line.referrer {
        Some(host) => format!("//{host}/"),
        None => "-".to_owned(),
    };
    let agent = quoted(line.user_agent.as_deref().unwrap_or("-"));
    let is_plain = |key: &&str| {
        key.bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'"')
    };
    let user = line.key.as_deref().filter(is_plain).unwrap_or("-");
    format!("{client} - {user} [{time}] {request} {status} {bytes} \"{referrer}\" {agent}\n")
}

/// Formats a time as in `02/Jan/1970:00:01:01 +0000`.
fn format_combined_time(time: WallTime) -> String {
    // An HTTP date has the form `Fri, 02 Jan 1970 00:01:01 GMT`.
    let http_date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(time.0));
    let words: Vec<&str> = http_date.split(' ').collect();
    let date = words[1..4].join("/");
    let time_of_day = words[4];
    format!("{date}:{time_of_day} +0000")
}

/// Quotes `text` as nginx does, so that it cannot end its field or its line.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' | ..b' ' | 0x7f.. => quoted += &format!("\\x{byte:02X}"),
            _ => quoted.push(byte.into()),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(path: &str) -> RequestLine {
        let json = serde_json::json!({
            "time": "", "node": "", "client": "192.0.2.1", "method": "GET", "host": "",
            "path": path, "protocol": "HTTP/1.1", "status": 200, "bytes": 5, "micros": 1,
            "referrer": "a.example", "user_agent": "a\" \tü"
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn a_client_cannot_end_a_field_of_the_combined_format() {
        assert_eq!(
            format_line(LineFormat::Combined, &line("/a?b"), WallTime(86_461_000)).trim_end(),
            concat!(
                r#"192.0.2.1 - - [02/Jan/1970:00:01:01 +0000] "GET /a?b HTTP/1.1" 200 5 "#,
                r#""//a.example/" "a\x22 \x09\xC3\xBC""#
            )
        );
    }

    #[test]
    fn a_log_that_is_not_stored_drops_lines_and_leaves_room_for_another() {
        let logs = Logs::default();
        let log = AccessLog {
            to: "logs".to_owned(),
            format: LineFormat::Json,
            days: 1,
            max_bytes: None,
        };
        let line = line(&"a".repeat((1 << 20) - 1000));
        let fill = |site: &str| {
            (0..)
                .take_while(|_| {
                    logs.push(&Subject::Site(site.to_owned()), &log, &line, WallTime(0))
                })
                .count()
        };
        assert_eq!(["one", "two", "three"].map(fill), [32, 32, 0]);
        logs.remove_first(&Subject::Site("one".to_owned()));
        assert_eq!(fill("three"), 4);
    }
}
