//! The folder that holds all files of one run.
//!
//! Its name follows from the seed. Nodes write the paths of disks and backups into their audit
//! trail, so a random name would change the sizes and hashes of records, and with them the history.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// An empty folder in `TMPDIR`, which is removed when this is dropped.
pub(crate) struct Folder {
    path: PathBuf,
    _lock: File,
}

impl Folder {
    /// Creates the folder of a seed, and clears what a killed run has left there. Panics if another
    /// run is using it.
    pub(crate) fn create(seed: u64) -> Self {
        let path = std::env::temp_dir().join(format!("swarm-{seed}"));
        fs::create_dir_all(&path).unwrap();
        let lock = File::open(&path).unwrap();
        assert!(
            lock.try_lock().is_ok(),
            "seed {seed} is running already; wait for it, or set another TMPDIR"
        );
        for entry in fs::read_dir(&path).unwrap() {
            fs::remove_dir_all(entry.unwrap().path()).unwrap();
        }
        Self { path, _lock: lock }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // If this fails, the next run of the seed clears the folder.
        fs::remove_dir_all(&self.path).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn a_seed_has_the_same_folder_each_time_but_not_in_two_runs_at_once() {
        // No other process tests with this number at the same time.
        let seed = u64::MAX - u64::from(std::process::id());
        let first = Folder::create(seed);
        let path = first.path().to_owned();
        let node = path.join("node-1");
        fs::create_dir(&node).unwrap();
        assert!(catch_unwind(|| Folder::create(seed)).is_err());
        assert!(node.exists());

        drop(first);
        assert!(!path.exists());
        fs::create_dir_all(&node).unwrap();
        let second = Folder::create(seed);
        assert_eq!(second.path(), path);
        assert!(!node.exists());
    }
}
