//! Runs `restore`, which needs both the client's download and the daemon's store.

use gossip_cdn_cli::{DownloadArgs, USAGE, backup_url, download_backup};
use gossip_cdn_daemon::{self as daemon, RestoreArgs, RestoreError};
use gossip_cdn_platform::threads::spawn_blocking;

use crate::output::{FAILED, fail, note};

/// Prepares a data folder from a backup, and returns the exit code. A backup on another S3 server
/// is first downloaded into a folder, which is removed after a successful restore.
pub(crate) async fn run(mut arguments: RestoreArgs, download: DownloadArgs) -> i32 {
    let Some(url) = arguments.backup.as_deref().and_then(backup_url) else {
        return report_restore(restore(arguments).await);
    };

    let folder = match &download.download_to {
        Some(folder) => folder.clone(),
        None => arguments.data.with_added_extension("download"),
    };
    if let Err(error) = download_backup(url, download, arguments.previous, &folder).await {
        return fail(&error, FAILED);
    }

    // The download has already chosen between the latest and the previous backup.
    arguments.backup = Some(folder.clone());
    arguments.previous = false;
    let result = restore(arguments).await;

    let is_download_removed = result.is_ok() && std::fs::remove_dir_all(&folder).is_ok();
    if !is_download_removed {
        note(&format!(
            "the decrypted backup is still in {}",
            folder.display()
        ));
    }
    report_restore(result)
}

/// Prepares the data folder from a backup or a copy on this machine.
async fn restore(arguments: RestoreArgs) -> Result<daemon::Restored, RestoreError> {
    spawn_blocking(move || daemon::restore(arguments))
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Prints the result of a restore, and returns the exit code. A damaged backup counts as a failure.
fn report_restore(result: Result<daemon::Restored, RestoreError>) -> i32 {
    match result {
        Ok(restored) => {
            for line in &restored.notes {
                note(line);
            }
            if restored.is_damaged { FAILED } else { 0 }
        }
        Err(error @ RestoreError::Usage(_)) => fail(&error, USAGE),
        Err(error) => fail(&error, FAILED),
    }
}
