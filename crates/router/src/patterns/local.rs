//! Polls the local streams and buckets, and applies what the expansion asks of NATS: records and copies' subjects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::patterns::{Expansion, Input, LocalStream, StreamKind};
use rhio_core::settings::router::DesiredEntries;
use rhio_nats::state::StateError;
use rhio_nats::{jetstream, listing, provision};
use rhio_objects::folder_root;
use rhio_replication::runtime::supervisor::backoff;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::drains::Drains;
use super::records::RecordStore;
use crate::contexts::Contexts;
use crate::reconcile::Reconciler;

const NAMES_INTERVAL: Duration = Duration::from_secs(2);
/// How often the streams' configurations are read while their names stay the same.
const DETAILS_INTERVAL: Duration = Duration::from_secs(10);
/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(100);
const BUCKETS_INTERVAL: Duration = Duration::from_secs(5);

/// Lists the streams and stores the records in one task, so that a record rests on a listing that is recent.
pub struct StreamPoller {
    contexts: Contexts,
    reconciler: Arc<Reconciler>,
    records: Option<RecordStore>,
    streams: BTreeMap<String, LocalStream>,
    next_details: Instant,
    drains: Drains,
}

impl StreamPoller {
    /// Returns once the records are loaded and a listing was tried, so that the earlier entries exist again.
    pub async fn start(contexts: Contexts, reconciler: Arc<Reconciler>) -> Self {
        let mut poller = Self {
            contexts,
            reconciler,
            records: None,
            streams: BTreeMap::new(),
            next_details: Instant::now(),
            drains: Drains::default(),
        };
        let mut retries = backoff();
        while let Err(error) = poller.refresh().await {
            poller.reconciler.set_load_failure(Diagnostic::from(&error));
            poller.ensure_state().await;
            sleep(retries.next_delay()).await;
        }
        poller
    }

    pub async fn run(mut self) {
        let mut changes = self.reconciler.expansion.subscribe();
        loop {
            let requests = self.reconciler.relist_streams.begin();
            if requests.is_some() {
                self.next_details = Instant::now();
            }
            let mut outcome = self.refresh().await;
            self.reconciler.relist_streams.finish(requests);
            let expansion = Arc::clone(&changes.borrow_and_update());
            if let Some(records) = &mut self.records {
                outcome = records.sync(&expansion.records).await;
                self.reconciler.set_fact(|facts| &mut facts.records, &records.stored);
            }
            self.reconciler.set_input(Input::Records, outcome.as_ref().map_err(Diagnostic::from).copied());
            if outcome.is_err() {
                self.ensure_state().await;
            }
            self.update_subjects(&expansion).await;
            tokio::select! {
                _ = timeout(NAMES_INTERVAL, changes.changed()) => {}
                () = self.reconciler.relist_streams.due() => {}
            }
            sleep(DEBOUNCE).await;
        }
    }

    /// The state stream may have been deleted. The next round reports what still fails.
    async fn ensure_state(&self) {
        let _ = self.contexts.replication.state.ensure().await;
    }

    async fn refresh(&mut self) -> Result<(), StateError> {
        if self.records.is_none() && self.reconciler.with_configured(DesiredEntries::has_source_patterns) {
            let cx = &self.contexts.replication;
            let records = self.records.insert(RecordStore::load(Arc::clone(&cx.state), cx.me).await?);
            self.reconciler.set_fact(|facts| &mut facts.records, &records.stored);
        }
        if !self.reconciler.with_configured(DesiredEntries::has_stream_patterns) {
            self.next_details = Instant::now();
            self.reconciler.set_fact(|facts| &mut facts.streams, &None);
            return Ok(());
        }
        let listed = self.list().await.map_err(|error| diagnose("failed to list the streams", &error));
        self.reconciler.set_input(Input::Streams, listed);
        Ok(())
    }

    async fn list(&mut self) -> Result<(), jetstream::Error> {
        let client = &self.contexts.messages.client;
        // A stream can be replaced under its name, so the names alone do not justify a change of the records.
        let is_stored = self.records.as_ref().is_none_or(|it| it.stored == self.reconciler.expansion.borrow().records);
        if is_stored
            && Instant::now() < self.next_details
            && listing::names(client).await?.iter().eq(self.streams.keys())
        {
            return Ok(());
        }
        self.next_details = Instant::now();
        let mut streams = listing::streams(client).await?;
        // An entry outlasts an election or an outage of its stream, and reports that itself.
        for (name, stream) in streams.iter_mut().filter(|(_, stream)| stream.kind == StreamKind::Offline) {
            if let Some(known) = self.streams.remove(name) {
                *stream = known;
            }
        }
        if streams.values().all(|stream| stream.kind != StreamKind::Offline) {
            self.next_details += DETAILS_INTERVAL;
        }
        self.streams = streams;
        self.reconciler.set_fact(|facts| &mut facts.streams, &Some(self.streams.clone()));
        Ok(())
    }

    async fn update_subjects(&mut self, expansion: &Expansion) {
        let mut outcome = Ok(());
        let mut updates = BTreeMap::from_iter(self.drains.poll(&self.contexts.messages, &expansion.releases));
        updates.extend(expansion.new_subjects.clone());
        for (stream, subjects) in &updates {
            let Some(known) = self.streams.get(stream) else { continue };
            match provision::replace_subjects(&self.contexts.messages.client, stream, &known.subjects, subjects).await {
                Ok(true) if expansion.new_subjects.contains_key(stream) => {
                    info!(code = "destination_subjects_added", stream, "added the source's new subjects to its copy");
                }
                Ok(true) => info!(
                    code = "destination_subjects_released",
                    stream,
                    "removed from a copy the subjects that its source has dropped, because another copy needs one"
                ),
                Ok(false) => {}
                Err(error) => {
                    outcome = Err(diagnose(&format!("failed to update the subjects of stream '{stream}'"), &error));
                    continue;
                }
            }
            self.next_details = Instant::now();
        }
        self.reconciler.set_input(Input::Subjects, outcome);
    }
}

fn diagnose(what: &str, error: &jetstream::Error) -> Diagnostic {
    Diagnostic::new(ErrorCode::from(error), format!("{what}: {error}"))
}

pub async fn poll_buckets(contexts: Contexts, reconciler: Arc<Reconciler>) {
    let mut changes = reconciler.expansion.subscribe();
    loop {
        if changes.borrow_and_update().entries.publish.bucket_patterns.is_empty() {
            reconciler.set_fact(|facts| &mut facts.buckets, &None);
            let _ = changes.changed().await;
            continue;
        }
        let requests = reconciler.relist_buckets.begin();
        let listed = folder_root::bucket_names(&contexts.objects).await;
        let listed = listed.map(|names| reconciler.set_fact(|facts| &mut facts.buckets, &Some(names)));
        reconciler.set_input(Input::Buckets, listed);
        reconciler.relist_buckets.finish(requests);
        let _ = timeout(BUCKETS_INTERVAL, reconciler.relist_buckets.due()).await;
    }
}
