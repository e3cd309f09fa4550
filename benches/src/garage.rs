//! Runs Garage, another S3-compatible store, for comparison. `benches/install` installs it.
//!
//! 1. Garage acknowledges an upload only when it is durable, as a node does. Its default
//!    compression saves it disk writes, because the uploaded bodies are almost identical.
//! 2. Garage accepts only signed requests. The load generator cannot sign, so each upload gets a
//!    presigned URL.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

use crate::load::THREADS;
use crate::peers::Peer;
use crate::table::Failed;

/// Paths for each second of each thread of the load: several times what Garage uses. The load fails
/// when they run out.
const PATHS: u64 = 5000;

/// These keys open only data that is removed after the turn.
const KEY: &str = "GK000000000000000000000001";
const SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000001";

const BUCKET: &str = "benches";
const REGION: &str = "us-east-1";

/// The version that the installed Garage prints, if there is one.
pub(crate) fn installed() -> Option<String> {
    let output = Command::new("garage")
        .arg("--version")
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A running Garage with an empty bucket. It ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Garage {
    pub(crate) server: Peer,
}

impl Garage {
    /// Starts one server in `folder`.
    pub(crate) fn start(folder: &Path) -> Result<Self, Failed> {
        let options = ["--key", KEY, SECRET, "--bucket", BUCKET];
        let server = Peer::start("garage", folder, &options)?;
        Ok(Self { server })
    }

    /// Signs as many paths as can be used in `seconds`, into a file for each thread of the load.
    /// The names of the files start with `begin`.
    pub(crate) fn sign(&self, begin: &Path, seconds: u64) -> Result<(), Failed> {
        for thread in 0..THREADS {
            let mut list = BufWriter::new(File::create(format!("{}{thread}", begin.display()))?);
            for path in signed(&self.server.authority, thread, seconds * PATHS)? {
                writeln!(list, "{path}")?;
            }
            // With this, the disk has nothing left to write when the load begins.
            list.into_inner()
                .map_err(|error| error.into_error())?
                .sync_all()?;
        }
        Ok(())
    }
}

/// Makes `count` paths, each signed for one upload.
fn signed(
    authority: &str,
    thread: usize,
    count: u64,
) -> Result<impl Iterator<Item = String>, Failed> {
    const VALID: Duration = Duration::from_hours(24);
    let bucket = Bucket::new(
        format!("http://{authority}").parse()?,
        UrlStyle::Path,
        BUCKET,
        REGION,
    )?;
    let credentials = Credentials::new(KEY, SECRET);
    Ok((0..count).map(move |number| {
        let url = bucket
            .put_object(Some(&credentials), &format!("{thread}-{number}"))
            .sign(VALID);
        format!("{}?{}", url.path(), url.query().unwrap_or_default())
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_upload_has_a_signed_path_of_its_own() {
        let paths: Vec<String> = (0..THREADS)
            .flat_map(|thread| signed("127.0.0.1:1", thread, 3).unwrap())
            .collect();
        assert!(
            paths
                .iter()
                .all(|path| path.starts_with("/benches/") && path.contains("&X-Amz-Signature=")),
            "{paths:?}"
        );
        let names: std::collections::BTreeSet<_> =
            paths.iter().map(|path| path.split('?').next()).collect();
        assert_eq!(names.len(), 3 * THREADS);
    }
}
