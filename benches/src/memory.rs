//! Measures a node's memory use while large blobs are uploaded and downloaded.
//!
//! 1. Only resident memory counts, not the page cache. The benchmark reports the peak (VmHWM) and
//!    samples memory use during an upload.
//! 2. The client generates distinct blobs as it sends them, so it reads nothing from the disk that
//!    the node writes to.
//! 3. The benchmark starts only if the disk has enough space for the blobs plus the node's
//!    free-space reserve.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::Duration;

use gossip_cdn_cluster::interruption::go_on;
use tempfile::TempDir;

use crate::plain;
use crate::served::{Kind, Served};
use crate::table::{Failed, remark};

const GIB: u64 = 1 << 30;
/// Disk space that the node leaves free, and a little more.
const SPARE: u64 = 2 * GIB;
/// The goal: the most bytes that may be resident.
const MOST: u64 = 256 << 20;
/// Pause between two looks at an upload.
const LOOK: Duration = Duration::from_millis(100);
/// How many more bytes may be resident in the second half of an upload than in the first. A guess
/// at what an allocator does by itself.
const SLACK: u64 = 8 << 20;

/// How many, how large, and where.
#[derive(Debug, clap::Args)]
pub(crate) struct Memory {
    /// The kind of node.
    #[command(flatten)]
    node: Kind,
    /// The folder to work in, on the disk to be measured; it is left as it was.
    #[arg(long, default_value = ".")]
    data: PathBuf,
    /// Uploads at once, and as many downloads.
    #[arg(long, default_value_t = 10)]
    many: u64,
    /// Bytes of each, in GiB.
    #[arg(long, default_value_t = 1)]
    each: u64,
    /// Bytes of the upload that is watched, in GiB.
    #[arg(long, default_value_t = 10)]
    long: u64,
}

/// Prints the figures.
pub(crate) fn measure(how: &Memory) -> Result<(), Failed> {
    let needed = ((how.many + 1) * how.each).max(how.long) * GIB + SPARE;
    let disk = rustix::fs::statvfs(&how.data)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < needed {
        let free = free / GIB;
        let needed = needed / GIB;
        return Err(Failed(format!(
            "{} has {free} GiB free, {needed} are needed: name another folder with --data",
            how.data.display()
        )));
    }
    let (idle, at_once) = at_once(how)?;
    let course = course(how)?;
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "| quantity | resident | goal | held |\n|---|---|---|---|"
    )?;
    writeln!(out, "| a node that nobody asks | {} MiB | | |", mib(idle))?;
    let goal = format!("at most {} MiB", mib(MOST));
    let many = how.many;
    let each = how.each;
    let long = how.long;
    writeln!(
        out,
        "| {many} uploads and {many} downloads of {each} GiB at once | {} MiB | {goal} | {} |",
        mib(at_once),
        held(at_once <= MOST)
    )?;
    let [first, second] = course.halves();
    let told = format!(
        "first half up to {} MiB, second half up to {} MiB",
        mib(first),
        mib(second)
    );
    let flat = second <= first + SLACK && first <= MOST;
    writeln!(
        out,
        "| one upload of {long} GiB, {} looks | {told} | {goal}, constant | {} |",
        course.0.len(),
        held(flat)
    )?;
    Ok(())
}

fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

fn held(is: bool) -> &'static str {
    if is { "yes" } else { "**no**" }
}

/// Runs uploads and downloads at once. Returns the resident bytes before, and the most meanwhile.
fn at_once(how: &Memory) -> Result<(u64, u64), Failed> {
    let folder = TempDir::new_in(&how.data)?;
    let node = Served::start(folder.path(), how.node, None)?;
    let idle = node.resident()?;
    let node = &node;
    let authority = node.server.authority();
    let size = how.each * GIB;
    plain::put_made(node, &path(0), size, 0)?;
    node.forget_peak()?;
    remark(&format!("{} uploads and as many downloads begin", how.many));
    scope(|scope| -> Result<(), Failed> {
        let uploads = (1..=how.many)
            .map(|number| scope.spawn(move || plain::put_made(node, &path(number), size, number)));
        let downloads =
            (1..=how.many).map(|_| scope.spawn(|| plain::get(authority, &path(0), size)));
        let all: Vec<_> = uploads
            .collect::<Vec<_>>()
            .into_iter()
            .chain(downloads.collect::<Vec<_>>())
            .collect();
        for transfer in all {
            ended(transfer)?;
        }
        Ok(())
    })?;
    Ok((idle, node.peak()?))
}

fn path(number: u64) -> String {
    format!("/blobs/00000000-0000-4000-8000-{number:012}")
}

fn ended(load: ScopedJoinHandle<'_, Result<f64, Failed>>) -> Result<f64, Failed> {
    load.join()
        .map_err(|_| Failed("a client panicked".to_owned()))?
}

/// The resident bytes, look by look.
struct Course(Vec<u64>);

impl Course {
    /// The most in the first half, and in the second.
    fn halves(&self) -> [u64; 2] {
        let (first, second) = self.0.split_at(self.0.len() / 2);
        [first, second].map(|half| half.iter().copied().max().unwrap_or_default())
    }
}

/// Runs one long upload. Returns the resident bytes in its course.
fn course(how: &Memory) -> Result<Course, Failed> {
    let folder = TempDir::new_in(&how.data)?;
    let node = Served::start(folder.path(), how.node, None)?;
    remark(&format!("an upload of {} GiB begins", how.long));
    let over = AtomicBool::new(false);
    scope(|scope| {
        let upload = scope.spawn(|| {
            let uploaded = plain::put_made(&node, &path(1), how.long * GIB, 1);
            over.store(true, Ordering::Relaxed);
            uploaded
        });
        let mut looks = Vec::new();
        while !over.load(Ordering::Relaxed) {
            looks.push(node.resident()?);
            go_on()?;
            sleep(LOOK);
        }
        ended(upload).map(|_| Course(looks))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_halves_of_a_course_are_told_apart() {
        assert_eq!(Course(vec![1, 5, 2, 7, 3]).halves(), [5, 7]);
        assert_eq!(Course(vec![]).halves(), [0, 0]);
    }

    #[test]
    fn nothing_begins_without_room() {
        let data = TempDir::new().unwrap();
        let how = Memory {
            node: Kind { closed: false },
            data: data.path().to_owned(),
            many: 1 << 20,
            each: 1 << 10,
            long: 1,
        };
        let Err(Failed(why)) = measure(&how) else {
            panic!("there are no pebibytes here")
        };
        assert!(why.contains("GiB free"), "{why}");
        assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    }
}
