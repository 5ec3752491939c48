//! Starts from a saved index, and replays only the operations after it.
//!
//! The index never decides where a log ends. It is used only if the state stream has the operation that it ends with.

use rhio_core::log::descriptor::LogDescriptor;

use super::{CatalogEnd, Catalogs, Replay, Resumed, WantedCatalog, resume_from};
use crate::index::{IndexSource, IndexedLogs, OnDisk};
use crate::publisher::inventory::Inventory;

/// Like [`resume`](super::resume), with the entry's index. One that is lost, stale or damaged is rebuilt.
///
/// # Errors
/// If the state stream cannot be accessed, or a new index fails.
pub async fn resume<C>(catalogs: &C, wanted: WantedCatalog<'_>) -> Result<Resumed, C::Error>
where
    C: Catalogs + IndexedLogs<<C as Catalogs>::Commits, <C as Catalogs>::Error>,
{
    let mut saved = catch_up(catalogs, &catalogs.known().await?).await?;
    // Subscribers read the whole log, so one that has lost earlier commits needs a new epoch.
    if let Some(end) = saved.as_ref().and_then(|saved| saved.inventory.log_end())
        && catalogs.count_commits(end.log).await? != end.commits
    {
        saved = None;
    }
    resume_from(catalogs, &OnDisk::new(catalogs), saved, wanted).await
}

/// Brings a standby's index up to date with the newest catalog, and saves it with the `note`. Writes nothing to the state
/// stream. Returns whether it is saved, or there is nothing to index. A catalog with a broken chain is not saved.
///
/// # Errors
/// If the state stream cannot be read, or a new index fails.
pub async fn follow<C>(catalogs: &C, note: impl Fn() -> Vec<u8>) -> Result<bool, C::Error>
where
    C: Catalogs + IndexedLogs<<C as Catalogs>::Commits, <C as Catalogs>::Error>,
{
    let mut older = catalogs.known().await?;
    let Some(newest) = older.pop() else { return Ok(true) };
    let indexes = OnDisk::new(catalogs);
    let mut replay = match catch_up(catalogs, std::slice::from_ref(&newest)).await? {
        Some(saved) => saved,
        None => Replay::rebuild(catalogs, &indexes, &newest).await?,
    };
    let is_saved = replay.is_intact && replay.inventory.log_end().is_some();
    if is_saved {
        replay.inventory.save(&note());
    }
    indexes.check(replay.inventory.failure())?;
    // While the newest epoch is empty, a takeover has to replay the older ones.
    Ok(is_saved || (replay.end.head.is_none() && older.is_empty()))
}

/// The saved inventory with its log's tail applied. `None` unless it belongs to one of the `known` catalogs, and is valid.
async fn catch_up<C>(catalogs: &C, known: &[LogDescriptor]) -> Result<Option<Replay>, C::Error>
where
    C: Catalogs + IndexedLogs<<C as Catalogs>::Commits, <C as Catalogs>::Error>,
{
    let Some((inventory, note)) = catalogs.open_index().and_then(Inventory::restore) else { return Ok(None) };
    let Some(saved) = inventory.log_end() else { return Ok(None) };
    let Some(log) = known.iter().find(|log| log.id() == saved.log) else { return Ok(None) };
    if !saved.is_stored(catalogs).await? || !catalogs.accept_note(&note) {
        return Ok(None);
    }
    let complete = inventory.is_complete();
    let mut replay = Replay::new(log, inventory);
    replay.chain = replay.chain.at(saved.head, saved.total);
    replay.end = CatalogEnd { head: saved.head, total: saved.total, state_seq: saved.state_seq, complete };
    replay.read(catalogs.read_after(log, saved.state_seq).await?).await?;
    Ok((replay.is_intact && replay.inventory.failure().is_none()).then_some(replay))
}
