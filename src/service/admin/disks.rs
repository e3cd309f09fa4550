//! Lists, adds and removes the disks of this node.

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::Node;
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_schema::status::disks::{DiskArgument, DiskResponse, DiskState, DisksResponse};
pub use gossip_cdn_store::Addition;
use gossip_cdn_store::{self as store, DiskError, DiskReport, DiskSetting, Store};

use crate::readiness::until;
use crate::{Error, Service};

impl Service {
    /// Lists the disks of this node besides its data folder.
    pub fn disks(&self) -> DisksResponse {
        let reports = self.store.disks();
        DisksResponse(reports.into_iter().map(describe_disk).collect())
    }

    /// Adds a disk, or changes its size.
    pub async fn add_disk(&self, disk: DiskArgument, addition: Addition) -> Result<(), Error> {
        self.change_disks(move |store| store.add_disk(&setting(&disk), addition))
            .await
    }

    /// Begins to move all files off a disk, and forgets the disk if it is empty. With `force`,
    /// forgets it at once.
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

    /// Runs `change` on a blocking thread. Refuses on an open node that other machines can reach.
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
        let result = spawn_blocking(move || change(&store))
            .await
            .map_err(|_| Error::Stopped)?;
        result.map_err(|error| Error::Conflict("disk", format!("{error}.")))
    }
}

/// Returns how many bytes of the trash are in the data folder, and not on further disks.
pub fn trash_in_data_folder(usage: &store::Usage) -> u64 {
    let on_further_disks = usage.disks.values().map(|disk| disk.trashed_bytes).sum();
    usage.trash.bytes.saturating_sub(on_further_disks)
}

/// Converts a disk that the operator has named to the store's type.
pub fn setting(disk: &DiskArgument) -> DiskSetting {
    DiskSetting {
        path: disk.path.clone(),
        limit: disk.size.map(|size| size.0),
    }
}

/// Lets the store search the files of an earlier node whenever no more records are expected. Ends
/// when the node has all records of its network: only then may the store delete the inherited files
/// that no record refers to.
pub async fn release_inherited_files(store: Store, driver: Handle) {
    loop {
        until(&driver, |node, _| {
            node.has_all_records() || is_own_source(node)
        })
        .await;
        if driver
            .look(|node, _| node.has_all_records())
            .await
            .unwrap_or(false)
        {
            break;
        }
        store.search_inherited_files().await;
        until(&driver, |node, _| {
            node.has_all_records() || !is_own_source(node)
        })
        .await;
        store.expect_records();
    }
    store.on_all_records();
    store.search_inherited_files().await;
}

/// Returns whether a node has nobody to catch up from: it is alone, or the only voter.
fn is_own_source(node: &Node<Store>) -> bool {
    let log = node.log();
    !node.has_other_members() || (log.is_only_voter() && log.is_complete())
}

/// Converts the store's report on a disk to the disk's path and its entry in the API's response.
fn describe_disk(report: DiskReport) -> (String, DiskResponse) {
    let state = match report.state {
        store::DiskState::Online => DiskState::Online,
        store::DiskState::Emptying => DiskState::Emptying,
        store::DiskState::ReadOnly => DiskState::ReadOnly,
        store::DiskState::Offline => DiskState::Offline,
        store::DiskState::Unmarked => DiskState::Unmarked,
    };
    let response = DiskResponse {
        state,
        reason: report.reason,
        files: report.usage.files,
        used: report.usage.bytes,
        cached: report.usage.cached_bytes,
        trash: report.usage.trashed_bytes,
        free: report.room,
        limit: report.limit,
        inherited: report.is_inherited,
        on_root: report.is_on_root,
    };
    (report.path.display().to_string(), response)
}
