//! Writes a synthetic catalog, and a checkpoint of it, into the state streams of daemons that do not run.

use std::collections::VecDeque;

use anyhow::Context as _;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::catalog::{Catalog, CatalogEntry, MAX_ENTRIES};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::state::StateStore;

use crate::memory_s3::{BUCKET, Site, synthetic};

/// Returns the site's state stream, and the id of its server.
async fn open(site: &Site) -> anyhow::Result<(StateStore, String)> {
    let settings = rhio_client::nats(&site.nats.address()).map_err(anyhow::Error::msg)?;
    let client = connect(&settings, "bench", ConnectSettings::default()).await?;
    let node = site.rhio.signing_key().verifying_key().into();
    Ok((StateStore::open(&client, &settings.state, node).await?, client.server_id()))
}

/// Signs what the author would after its first listing of `count` synthetic objects. Returns the log and its totals.
pub async fn sign_catalog(author: &Site, count: u64) -> anyhow::Result<(LogDescriptor, Total)> {
    let (state, server) = open(author).await?;
    let key = author.rhio.signing_key().clone();
    let millis = synthetic::MODIFIED as u64 * 1000;
    let log = LogDescriptor::bucket(key.verifying_key().into(), millis, BUCKET);
    state.put_descriptor(&log).await?;
    state.put_log_storage(log.id(), &server, Position::default()).await?;
    let subject = state.own_subject(log.id());
    let mut writer = Writer::new(key, log.id(), None, Total::default());
    let puts = (0..count).map(|number| synthetic::put(number).map(CatalogEntry::Put));
    let mut entries = puts.chain([Ok(CatalogEntry::Complete)]);
    let mut waiting = VecDeque::new();
    let mut seq = 0;
    loop {
        for entry in entries.by_ref().take(MAX_ENTRIES - waiting.len()) {
            waiting.push_back(entry?);
        }
        let Some(catalog) = Catalog::take(&mut waiting) else { return Ok((log, writer.total())) };
        let operation = writer.stage(catalog, millis * 1000).context("an operation is staged already")?;
        seq = state.append(&subject, &Commit::own(operation.raw().clone()), seq).await?;
        writer.appended();
    }
}

/// Replaces the checkpoint of the subscriber's copy of `log` by one in which its first `entries` are stored.
pub async fn settle(subscriber: &Site, log: &LogDescriptor, entries: u64) -> anyhow::Result<()> {
    let (state, _) = open(subscriber).await?;
    let copies = state.copies(log.author, log.id()).await?;
    // The last token of a copy's subject is the subscription's id.
    let subscription = copies.first().and_then(|subject| subject.as_str().rsplit('.').next());
    let subscription = subscription.context("the subscriber has no copy of the catalog")?;
    let mut progress = Progress::default();
    (0..entries).for_each(|entry| progress.insert(entry));
    let (mut handle, _) = state.catalog_progress(log.id(), subscription).await?;
    Ok(state.update_raw_record(&mut handle, progress.encode()).await?)
}
