//! Gathers the lines of access logs into batches, and stores each batch as a file.
//!
//! 1. A batch keeps its lines and its key once it has been tried, so a repeated attempt stores no
//!    line twice.
//! 2. If too much waits, new lines are dropped and counted. One log that fails leaves room for the
//!    others.
//! 3. What still waits when the node stops is saved, and stored after its next start.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use futures_util::{StreamExt as _, stream};
use gossip_cdn_platform::file::replace;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::owner::access_log::{AccessLog, LineFormat};
use gossip_cdn_schema::site::requests::RequestLine;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::Service;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::Traffic;
use crate::database::{decode, encode};

/// A batch is stored when it has about so many bytes,
const BATCH_BYTES: usize = 4 << 20;
/// or is so old.
const BATCH_AGE: Duration = Duration::from_secs(30);
/// Most batches of one subject that wait.
const MAX_BATCHES: usize = 8;
/// Most bytes of all batches.
const MAX_BYTES: usize = 64 << 20;
/// How often the settings are read, and the batches are looked at.
const LOOK: Duration = Duration::from_millis(500);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(3);
/// So many files are stored at once.
const AT_ONCE: usize = 4;

#[derive(Default)]
pub(crate) struct Logs {
    /// Has the batches between a stop and the next start.
    file: PathBuf,
    settings: RwLock<BTreeMap<String, AccessLog>>,
    waiting: Mutex<Waiting>,
    /// Held while batches are stored.
    storing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Waiting {
    /// No queue is empty.
    queues: BTreeMap<Subject, VecDeque<Batch>>,
    bytes: usize,
}

#[derive(Clone, Serialize, Deserialize)]
struct Batch {
    log: AccessLog,
    key: String,
    text: String,
    lines: u64,
    #[serde(skip, default = "Instant::now")]
    due: Instant,
    is_tried: bool,
    /// Why the last attempt has failed.
    error: Option<String>,
}

impl Logs {
    /// Takes over the batches that the last stop has saved in that folder. Blocks.
    pub(crate) fn open(folder: &Path) -> Self {
        let file = folder.join("unstored-access-logs");
        let saved = fs::read(&file)
            .and_then(|bytes| fs::remove_file(&file).and_then(|()| decode::<Vec<_>>(&bytes)));
        if let Some(error) = saved
            .as_ref()
            .err()
            .filter(|error| error.kind() != io::ErrorKind::NotFound)
        {
            tracing::warn!("the last lines of the access logs before this start are lost: {error}");
        }
        let queues: BTreeMap<Subject, VecDeque<Batch>> = saved.into_iter().flatten().collect();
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

    pub(crate) fn settings_of(&self, subject: &Subject) -> Option<AccessLog> {
        self.settings.read().get(subject.name()?).cloned()
    }

    /// Adds a line. Returns false if there is no room for it.
    pub(crate) fn push(
        &self,
        subject: &Subject,
        log: &AccessLog,
        line: &RequestLine,
        now: WallTime,
    ) -> bool {
        let text = format(log.format, line, now);
        let Waiting { queues, bytes } = &mut *self.waiting.lock();
        if *bytes + text.len() > MAX_BYTES {
            return false;
        }
        let queue = queues.entry(subject.clone()).or_default();
        let has_room = queue.len() < MAX_BATCHES;
        let length = text.len();
        match queue.back_mut() {
            Some(last)
                if !last.is_tried
                    && last.log == *log
                    && last.text.len() + length <= BATCH_BYTES =>
            {
                last.text += &text;
                last.lines += 1;
            }
            _ if !has_room => return false,
            last => {
                if let Some(full) = last.filter(|last| !last.is_tried) {
                    full.due = Instant::now();
                }
                let key = key_of(subject, log.format, now);
                queue.push_back(Batch {
                    log: log.clone(),
                    key,
                    text,
                    lines: 1,
                    due: Instant::now() + BATCH_AGE,
                    is_tried: false,
                    error: None,
                });
            }
        }
        *bytes += length;
        true
    }

    /// Why the logs of some subjects cannot be stored, each as a sentence that lacks its node.
    pub(crate) fn errors(&self, is_meant: impl Fn(&Subject) -> bool) -> Vec<String> {
        let waiting = self.waiting.lock();
        waiting
            .queues
            .iter()
            .filter(|(subject, _)| is_meant(subject))
            .filter_map(|(_, queue)| queue.front()?.error.clone())
            .collect()
    }

    fn with_first<T>(
        &self,
        subject: &Subject,
        change: impl FnOnce(&mut Batch) -> Option<T>,
    ) -> Option<T> {
        change(self.waiting.lock().queues.get_mut(subject)?.front_mut()?)
    }

    fn remove_first(&self, subject: &Subject) {
        let Waiting { queues, bytes } = &mut *self.waiting.lock();
        *bytes -= queues
            .get_mut(subject)
            .and_then(VecDeque::pop_front)
            .map_or(0, |batch| batch.text.len());
        queues.retain(|_, queue| !queue.is_empty());
    }
}

impl Traffic {
    /// Reads which logs are on. Call it before the first request.
    pub fn refresh_logs(&self, service: &Service) {
        if let Ok(settings) = service.owner_settings() {
            *self.logs.settings.write() = settings.access_logs;
        }
    }

    /// Follows the settings, and stores the batches that are due. Never returns.
    pub async fn keep_logs(&self, service: &Service) {
        loop {
            sleep(LOOK).await;
            self.refresh_logs(service);
            self.store_batches(service, Instant::now()).await;
        }
    }

    /// Tries once to store all lines that wait now.
    pub async fn flush_logs(&self, service: &Service) {
        self.store_batches(service, Instant::now() + BATCH_AGE)
            .await;
    }

    pub(crate) async fn save_logs(&self) -> io::Result<()> {
        let queues = Vec::from_iter(std::mem::take(&mut *self.logs.waiting.lock()).queues);
        let file = self.logs.file.clone();
        if !queues.is_empty() {
            spawn_blocking(move || replace(&file, &file.with_extension("new"), &encode(&queues)?))
                .await??;
        }
        Ok(())
    }

    async fn store_batches(&self, service: &Service, due_by: Instant) {
        let _storing = self.logs.storing.lock().await;
        let subjects = Vec::from_iter(self.logs.waiting.lock().queues.keys().cloned());
        stream::iter(subjects)
            .for_each_concurrent(AT_ONCE, async |subject| {
                Box::pin(self.store_queue(service, &subject, due_by)).await
            })
            .await;
    }

    async fn store_queue(&self, service: &Service, subject: &Subject, due_by: Instant) {
        let begin = |batch: &mut Batch| {
            (batch.due <= due_by).then(|| {
                batch.is_tried = true;
                batch.clone()
            })
        };
        while let Some(Batch {
            log,
            key,
            text,
            lines,
            error: before,
            ..
        }) = self.logs.with_first(subject, begin)
        {
            if let Err(error) = service.store_log_file(&log.to, &key, text.into()).await {
                let why = format!(
                    "cannot store the access log of the {subject} in {}: {}",
                    log.to,
                    error.describe().2
                );
                if before.is_none() {
                    tracing::warn!("{why}");
                }
                if self
                    .logs
                    .settings_of(subject)
                    .is_some_and(|present| present.to == log.to)
                {
                    self.logs.with_first(subject, |batch| {
                        batch.due = Instant::now() + RETRY;
                        batch.error.replace(why)
                    });
                    return;
                }
                self.count_dropped(subject, service.now(), lines);
            }
            self.logs.remove_first(subject);
        }
    }
}

/// Such as `access-logs/www/site/2026-05-17/093000-5f0a9fa1c2d4e6b8.jsonl`.
fn key_of(subject: &Subject, format: LineFormat, begun: WallTime) -> String {
    let time = rfc3339(begun).replace('T', "/").replace(':', "");
    let extension = if format == LineFormat::Json {
        "jsonl"
    } else {
        "log"
    };
    let folder = AccessLog::folder(subject.name().unwrap_or_default());
    format!(
        "{folder}{}/{time:.17}-{:016x}.{extension}",
        subject.kind(),
        rand::random::<u64>()
    )
}

fn format(format: LineFormat, line: &RequestLine, now: WallTime) -> String {
    match format {
        LineFormat::Json => serde_json::to_string(line).expect("a line is JSON") + "\n",
        LineFormat::Combined => {
            let RequestLine {
                client,
                method,
                path,
                protocol,
                status,
                bytes,
                referrer,
                user_agent,
                ..
            } = line;
            let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(now.0));
            let date = Vec::from_iter(date.split(' '));
            let request = quoted(&format!("{method} {path} {protocol}"));
            let referrer = referrer
                .as_ref()
                .map_or_else(|| "-".to_owned(), |host| format!("//{host}/"));
            let agent = quoted(user_agent.as_deref().unwrap_or("-"));
            format!(
                "{client} - - [{}:{} +0000] {request} {status} {bytes} \"{referrer}\" {agent}\n",
                date[1..4].join("/"),
                date[4]
            )
        }
    }
}

/// Quotes a text as nginx does, so that it cannot end its field or its line.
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
        let json = serde_json::json!({ "time": "", "node": "", "client": "192.0.2.1", "method": "GET", "host": "", "path": path,
            "protocol": "HTTP/1.1", "status": 200, "bytes": 5, "micros": 1, "referrer": "a.example", "user_agent": "a\" \tü" });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn a_client_cannot_end_a_field_of_the_combined_format() {
        assert_eq!(
            format(LineFormat::Combined, &line("/a?b"), WallTime(86_461_000)).trim_end(),
            r#"192.0.2.1 - - [02/Jan/1970:00:01:01 +0000] "GET /a?b HTTP/1.1" 200 5 "//a.example/" "a\x22 \x09\xC3\xBC""#
        );
    }

    #[test]
    fn a_log_that_is_not_stored_drops_lines_and_leaves_room_for_another() {
        let logs = Logs::default();
        let log = AccessLog {
            to: "logs".to_owned(),
            format: LineFormat::Json,
            days: 1,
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
