//! Compares what all bucket entries need with the space in `blobs_dir` and in the state stream.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rhio_config::{State, Storage};
use rhio_nats::client::inspector::{AccountInspector, StreamError};
use rhio_nats::jetstream::account::AccountFacts;
use rhio_router::INDEX_DIR;

use crate::cli::check::environment::Environment;
use crate::cli::check::finding::{CheckResult, stream_edit};
use crate::cli::check::nats::{LOOKUP_TIMEOUT, REQUEST_TIMEOUT, max_bytes, planned};
use crate::cli::render::numbers::bytes;

const TMPFS_MAGIC: i128 = 0x0102_1994;
/// Indexes up to this size do no harm on a file system in memory.
const MAX_TMPFS_BYTES: u64 = 64 << 20;

/// The file system of the index files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disk {
    /// Its free bytes, and those that index files have now.
    available: u64,
    is_in_memory: bool,
}

impl Disk {
    /// Examines the nearest folder that exists. Blocks.
    pub fn of(blobs_dir: &Path) -> Option<Self> {
        let folder = std::path::absolute(blobs_dir.join(INDEX_DIR)).ok()?;
        let existing = folder.ancestors().find(|ancestor| ancestor.exists())?;
        let stats = rustix::fs::statvfs(existing).ok()?;
        let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
        // Each process has a folder of its own.
        let files = entries(folder.clone()).flat_map(|process| entries(process.path()));
        let used: u64 = files.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum();
        Some(Self {
            available: stats.f_bavail.saturating_mul(stats.f_frsize).saturating_add(used),
            is_in_memory: rustix::fs::statfs(existing).is_ok_and(|stats| i128::from(stats.f_type) == TMPFS_MAGIC),
        })
    }
}

/// The peak size of all indexes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexBytes {
    pub on_disk: u64,
    /// Without a usable disk.
    pub in_memory: u64,
}

/// Whether the indexes fit. `budget` is `index_max_size`, and `memory` what they may take instead of the disk.
pub(super) fn assess_disk(
    indexes: IndexBytes,
    budget: Option<u64>,
    disk: Option<Disk>,
    memory: Option<u64>,
) -> CheckResult {
    let peak = indexes.on_disk;
    let need = format!("indexes need up to {}", bytes(peak));
    let exceeds = |what: String, remedy: &str| {
        let effect = if memory.is_some_and(|memory| indexes.in_memory > memory) {
            "so buckets may stop, because the memory is too small to hold them instead".to_owned()
        } else {
            format!("so they may take {} of memory instead", bytes(indexes.in_memory))
        };
        CheckResult::warn(format!("{need}, more than {what}, {effect}"), remedy)
    };
    if let Some(budget) = budget.filter(|budget| peak > *budget) {
        return exceeds(format!("the index_max_size of {}", bytes(budget)), "raise index_max_size");
    }
    match disk {
        None => CheckResult::warn(format!("{need}, but the free space in blobs_dir is unknown"), "check it with df"),
        Some(disk) if peak > disk.available => exceeds(
            format!("the {} available in blobs_dir", bytes(disk.available)),
            "free disk space, or move blobs_dir to a larger disk",
        ),
        Some(disk) if disk.is_in_memory && peak > MAX_TMPFS_BYTES => {
            CheckResult::warn(format!("{need} of memory, because blobs_dir is a tmpfs"), "move blobs_dir to a disk")
        }
        Some(disk) => CheckResult::ok(format!("{need} of {}", bytes(disk.available.min(budget.unwrap_or(u64::MAX))))),
    }
}

/// The state stream as it is, or as rhio would create it.
#[derive(Clone, Debug, Default)]
pub(super) struct StateSpace {
    exists: bool,
    bytes: u64,
    max_bytes: Option<u64>,
    replicas: u64,
    /// `None` if this user may not read it.
    account: Option<AccountFacts>,
}

impl StateSpace {
    /// `None` if NATS does not answer.
    pub async fn read(env: &Environment) -> Option<Self> {
        let client = Box::pin(env.nats()).await.ok()?;
        let config = &env.config.nats.state;
        let lookup = AccountInspector::new(client, LOOKUP_TIMEOUT);
        match AccountInspector::new(client, REQUEST_TIMEOUT).stream(&config.stream).await {
            Ok(found) => {
                let storage = if found.in_memory { Storage::Memory } else { Storage::File };
                let tier = State { replicas: found.replicas.try_into().unwrap_or(1), storage, ..config.clone() };
                let account = lookup.account(&tier).await.ok();
                let replicas = found.replicas;
                Some(Self { exists: true, bytes: found.bytes, max_bytes: found.max_bytes, replicas, account })
            }
            Err(StreamError::Missing) => {
                let config = planned(env, client).await;
                let account = lookup.account(&config).await.ok();
                let max_bytes = max_bytes(&config, &account.clone().unwrap_or_default());
                Some(Self { exists: false, bytes: 0, max_bytes, replicas: config.replicas.into(), account })
            }
            Err(_) => None,
        }
    }
}

/// What the catalogs take in the state stream, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatalogBytes {
    pub stored: u64,
    pub peak: u64,
}

/// Whether the catalogs can reach their peak beside what else is stored.
pub(super) fn assess_state(
    catalogs: CatalogBytes,
    state: Option<&StateSpace>,
    stream: &str,
    domain: Option<&str>,
) -> CheckResult {
    let need = format!("catalogs need up to {} of the state stream", bytes(catalogs.peak));
    let Some(state) = state else {
        return CheckResult::warn(format!("{need}, whose limits are unknown"), "see the state stream's check");
    };
    let growth = catalogs.peak.saturating_sub(catalogs.stored.min(state.bytes));
    let total = state.bytes.saturating_add(growth);
    let mut result = match state.max_bytes.filter(|max| total > *max) {
        None => CheckResult::ok(need),
        Some(max) => {
            let size = format!("{}MiB", total.div_ceil(1 << 20));
            let remedy = if state.exists {
                stream_edit(stream, &format!("--max-bytes {size}"), domain)
            } else {
                format!("set nats.state.max_bytes to at least {size}")
            };
            CheckResult::warn(format!("{need}, for which its limit of {} is too small", bytes(max)), remedy)
        }
    };
    let Some(account) = &state.account else {
        let remedy = "compare it with the account's storage limit, or allow $JS.API.INFO";
        return result.and(CheckResult::warn("the account's limit is unknown", remedy));
    };
    let copies = if account.is_tiered { 1 } else { state.replicas.max(1) };
    let needed = account.storage.saturating_add(growth.saturating_mul(copies));
    if let Some(max) = account.max_storage.filter(|max| needed > *max) {
        let remedy = format!("raise the account's storage limit to at least {}", bytes(needed));
        result = result.and(CheckResult::warn(format!("the account's limit of {} is too small", bytes(max)), remedy));
    } else if state.max_bytes.is_none() {
        let caveat = " (the server's limit is not checked)";
        result.detail.push_str(caveat);
        result = result.aside(caveat);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::check::finding::Outcome;

    const GIB: u64 = 1 << 30;

    #[test]
    fn indexes_must_fit_the_budget_and_a_real_disk() {
        let disk = Disk { available: 8 * GIB, is_in_memory: false };
        let assess = |on_disk, budget, disk| {
            assess_disk(IndexBytes { on_disk, in_memory: on_disk / 3 }, budget, disk, Some(2 * GIB))
        };
        assert_eq!(assess(GIB, Some(2 * GIB), Some(disk)), CheckResult::ok("indexes need up to 1.0 GiB of 2.0 GiB"));
        for (peak, budget, disk, cause) in [
            (3 * GIB, Some(2 * GIB), Some(disk), "index_max_size of 2.0 GiB, so they may take 1.0 GiB of memory"),
            (9 * GIB, None, Some(disk), "8.0 GiB available in blobs_dir, so buckets may stop"),
            (GIB, None, Some(Disk { is_in_memory: true, ..disk }), "tmpfs"),
            (1, None, None, "unknown"),
        ] {
            let result = assess(peak, budget, disk);
            assert!(result.outcome == Outcome::Warn && result.detail.contains(cause), "{result:?}");
        }
    }

    #[test]
    fn a_missing_folder_is_on_the_disk_of_its_parent() {
        let folder = tempfile::tempdir().unwrap();
        assert!(Disk::of(&folder.path().join("not/yet")).unwrap().available > 0);
        assert!(Disk::of(Path::new("not-here-yet")).is_some());
    }

    #[test]
    fn only_the_growth_of_catalogs_counts_against_the_limits() {
        let catalogs = CatalogBytes { stored: GIB, peak: 3 * GIB };
        let assess = |state: &StateSpace| assess_state(catalogs, Some(state), "RHIO", None);
        let account = AccountFacts { storage: 6 * GIB, max_storage: Some(12 * GIB), ..AccountFacts::default() };
        let state = StateSpace {
            exists: true,
            bytes: 2 * GIB,
            max_bytes: Some(4 * GIB),
            replicas: 3,
            account: Some(account.clone()),
        };
        assert_eq!(assess(&state).outcome, Outcome::Ok);
        let small = assess(&StateSpace { max_bytes: Some(3 * GIB), ..state.clone() });
        assert!(small.outcome == Outcome::Warn && small.remedy.unwrap().contains("--max-bytes 4096MiB"));

        let account = AccountFacts { max_storage: Some(11 * GIB), ..account };
        let full = assess(&StateSpace { account: Some(account.clone()), ..state.clone() });
        assert!(full.outcome == Outcome::Warn && full.remedy.unwrap().contains("12 GiB"));
        let tiered = Some(AccountFacts { is_tiered: true, ..account });
        assert_eq!(assess(&StateSpace { account: tiered, ..state.clone() }).outcome, Outcome::Ok);

        assert_eq!(assess(&StateSpace { account: None, ..state }).outcome, Outcome::Warn);
        assert_eq!(assess_state(catalogs, None, "RHIO", None).outcome, Outcome::Warn);
    }
}
