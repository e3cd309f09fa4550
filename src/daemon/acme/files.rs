//! The files with the keys of certificates and accounts. They are encrypted if the data folder is.

use std::path::{Path, PathBuf};
use std::{fs, io};

use gossip_cdn_platform::file::replace;
use gossip_cdn_protocol::model::encryption::FolderKeys;

/// The folder of all these files, in the data folder. It has a folder for each authority.
pub(crate) const FOLDER: &str = "acme";

/// Reads and decrypts a file.
pub(super) fn read(keys: &FolderKeys, file: &Path) -> io::Result<Vec<u8>> {
    keys.decrypt(FOLDER, &fs::read(file)?)
        .map_err(io::Error::other)
}

/// Encrypts `secret` with `keys`, and replaces `file` with it. Only this user can read the new
/// file. After a crash, the file has either the old or the new bytes.
pub(super) fn write(keys: &FolderKeys, file: &Path, secret: &[u8]) -> io::Result<()> {
    if let Some(folder) = file.parent() {
        fs::create_dir_all(folder)?;
    }
    let draft = file.with_extension("new");
    let stored = keys.encrypt(FOLDER, secret);
    replace(file, &draft, &stored)?;
    Ok(())
}

/// Encrypts the key files in the data folder `data` with the current secret, if they are plain or
/// encrypted with an old one. A file that cannot be decrypted stays as it is.
pub(crate) fn encrypt_again(keys: &FolderKeys, data: &Path) -> io::Result<()> {
    for authority_folder in list_without_drafts(&data.join(FOLDER))? {
        for file in list_without_drafts(&authority_folder)? {
            let stored = fs::read(&file)?;
            if !keys.is_current(&stored)
                && let Ok(secret) = keys.decrypt(FOLDER, &stored)
            {
                write(keys, &file, &secret)?;
            }
        }
    }
    Ok(())
}

/// Returns the paths in `folder`, except the unfinished files of `write`. A missing folder has
/// none.
fn list_without_drafts(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    if folder.is_dir() {
        for entry in fs::read_dir(folder)? {
            paths.push(entry?.path());
        }
    }
    paths.retain(|path| path.extension().is_none_or(|extension| extension != "new"));
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::admission::NetworkSecret;

    use super::*;

    #[test]
    fn a_file_follows_the_secret_and_is_never_overwritten_without_it() {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("acme/authority/account.key");
        let [old, new, wrong] = [1, 2, 3].map(|byte| NetworkSecret::new([byte; 32]));
        write(&FolderKeys::default(), &file, b"the key").unwrap();
        for secrets in [vec![&old], vec![&wrong], vec![&new, &old]] {
            encrypt_again(&FolderKeys::of(secrets), data.path()).unwrap();
            assert!(read(&FolderKeys::default(), &file).is_err());
        }
        assert_eq!(read(&FolderKeys::of([&new]), &file).unwrap(), b"the key");
    }
}
