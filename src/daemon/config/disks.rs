//! Reads `--disk`.

use gossip_cdn_service::admin::disks::setting;
use gossip_cdn_store::DiskSetting;

use super::ConfigError;

/// Parses the values of `--disk`. Fails if a path occurs twice, or if the node also has a remote
/// tier.
pub(super) fn read(
    texts: &[String],
    has_remote_tier: bool,
) -> Result<Vec<DiskSetting>, ConfigError> {
    if has_remote_tier && !texts.is_empty() {
        return Err(ConfigError(
            "--disk and --remote-tier both take the large files: use only one of them".into(),
        ));
    }

    let mut disks = Vec::<DiskSetting>::new();
    for text in texts {
        let argument = text
            .parse()
            .map_err(|why| ConfigError(format!("--disk: {why}")))?;
        let disk = setting(&argument);
        if disks.iter().any(|earlier| earlier.path == disk.path) {
            return Err(ConfigError(format!(
                "--disk names {} twice: remove one",
                disk.path.display()
            )));
        }
        disks.push(disk);
    }
    Ok(disks)
}
