//! Lists, adds and removes the disks of this node.

use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_schema::status::disks::{DiskArgument, DiskResponse, DiskState, DisksResponse};
use gossip_cdn_store::{self as store, DiskError, DiskReport, DiskSetting, Store};
use tokio::task::spawn_blocking;

use crate::readiness::until;
use crate::{Error, Service};

impl Service {
    /// The disks of this node besides its data folder.
    pub fn disks(&self) -> DisksResponse {
        DisksResponse(self.store.disks().into_iter().map(describe).collect())
    }

    /// Adds a disk, or changes its size. For `force`, see [`Store::add_disk`].
    pub async fn add_disk(&self, disk: DiskArgument, force: bool) -> Result<(), Error> {
        self.change_disks(move |store| store.add_disk(&setting(&disk), force))
            .await
    }

    /// Begins to empty a disk. Forgets it if it is empty, or with `force` at once.
    pub async fn remove_disk(&self, disk: DiskArgument, force: bool) -> Result<(), Error> {
        if disk.size.is_some() {
            return Err(Error::Invalid(
                "bad-query",
                "Name the disk that is to be removed without a size.".to_owned(),
            ));
        }
        self.change_disks(move |store| store.remove_disk(&disk.path, force))
            .await
    }

    async fn change_disks(
        &self,
        change: impl FnOnce(&Store) -> Result<(), DiskError> + Send + 'static,
    ) -> Result<(), Error> {
        if self.settings.is_exposed {
            let why = "Anybody can reach this open node, so it lets nobody choose folders on its \
                       machine. Lock it with a root key.";
            return Err(Error::Conflict("open-node", why.to_owned()));
        }
        let store = self.store.clone();
        let changed = spawn_blocking(move || change(&store))
            .await
            .map_err(|_| Error::Stopped)?;
        changed.map_err(|error| Error::Conflict("disk", format!("{error}.")))
    }
}

/// A disk of the settings, for the store.
pub fn setting(disk: &DiskArgument) -> DiskSetting {
    DiskSetting {
        path: disk.path.clone(),
        limit: disk.size.map(|size| size.0),
    }
}

/// Waits until the node has all records of its network, and then lets the store delete the
/// inherited files that none of them names, and take the shards that they need from a damaged
/// store.
pub async fn release_inherited_files(store: Store, driver: Handle) {
    until(&driver, |node, _| node.has_all_records()).await;
    store.on_all_records();
    drop(spawn_blocking(move || store.adopt_shards()).await);
}

fn describe(
    DiskReport {
        path,
        state,
        reason,
        usage,
        room,
        limit,
        is_inherited,
        is_on_root,
    }: DiskReport,
) -> (String, DiskResponse) {
    let state = match state {
        store::DiskState::Online => DiskState::Online,
        store::DiskState::Emptying => DiskState::Emptying,
        store::DiskState::ReadOnly => DiskState::ReadOnly,
        store::DiskState::Offline => DiskState::Offline,
        store::DiskState::Unmarked => DiskState::Unmarked,
    };
    let files = usage.files;
    let used = usage.bytes;
    let cached = usage.cached_bytes;
    (
        path.display().to_string(),
        DiskResponse {
            state,
            reason,
            files,
            used,
            cached,
            free: room,
            limit,
            inherited: is_inherited,
            on_root: is_on_root,
        },
    )
}
