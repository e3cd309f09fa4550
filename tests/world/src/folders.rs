//! Keeps the destructors of a process that has ended from changing its files.
//!
//! A real process that is killed runs no destructor. Here they must run, and they would close the
//! database cleanly and remove temporary files. So they run on files that are thrown away.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Calls `work`, and then puts `folders` back as they were before, in new files without locks.
pub(crate) fn preserve(folders: &[PathBuf], work: impl FnOnce()) {
    let mut copies = Vec::new();
    for folder in folders {
        // The folder may be a link, or may not exist.
        if let Ok(folder) = folder.canonicalize()
            && folder.is_dir()
            && copies.iter().all(|(earlier, _)| *earlier != folder)
        {
            let copy = folder.with_added_extension("preserved");
            copy_entry(&folder, &copy).unwrap();
            copies.push((folder, copy));
        }
    }
    work();
    for (folder, copy) in copies {
        fs::remove_dir_all(&folder).unwrap();
        fs::rename(copy, folder).unwrap();
    }
}

/// Copies a file, a link or a whole folder, with its permissions and its time of modification.
fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        return std::os::unix::fs::symlink(from.read_link()?, to);
    }
    if metadata.is_dir() {
        fs::create_dir(to)?;
        for entry in from.read_dir()? {
            let name = entry?.file_name();
            copy_entry(&from.join(&name), &to.join(&name))?;
        }
        fs::set_permissions(to, metadata.permissions())?;
    } else {
        fs::copy(from, to)?;
    }
    File::open(to)?.set_modified(metadata.modified()?)
}
