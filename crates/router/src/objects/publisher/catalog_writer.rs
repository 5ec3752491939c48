//! Signs a bucket's changes into its catalog, a log in the state stream (rhio's own JetStream stream). Each signed
//! operation holds a batch of entries. It is appended by compare-and-set, and leaves the node only once that is
//! acknowledged. The scheduler queues the entries, by comparing the bucket with the inventory of announced objects.
//!
//! If the log's end is in doubt, because NATS restarted or a subscriber has more, or if the key filter has changed, a
//! new epoch (generation) of the log announces every object again. It reuses the old hashes for unchanged objects.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::writer::Writer;
use rhio_core::objects::publisher::inventory::Inventory;
use rhio_core::objects::publisher::resume::{Resumed, WantedCatalog};
use rhio_core::objects::publisher::scan::ScanScheduler;
use rhio_nats::state::StateError;
use thiserror::Error;
use tokio::sync::oneshot;
use tracing::{debug, info};

use crate::objects::context::Context;
use crate::objects::publication::{BucketPublication, CatalogEnd};
use crate::runtime::clock::now_micros;
use crate::status::Count;
use crate::status::diagnostic::ErrorCode;
use epochs::Recovered;
use scope_marks::ScopeMarks;

mod epochs;
mod scope_marks;

#[derive(Debug, Error)]
pub enum PublishError {
    #[error(transparent)]
    State(#[from] StateError),
    #[error("{0}; starting a new catalog epoch")]
    LogUncertain(&'static str),
}

impl From<&PublishError> for ErrorCode {
    fn from(error: &PublishError) -> Self {
        match error {
            PublishError::State(error) => error.into(),
            PublishError::LogUncertain(_) => Self::StateFailed,
        }
    }
}

/// Where an operation's entries come from: the scheduler's changes, or `CatalogWriter::marks`.
#[derive(Clone, Copy)]
enum Source {
    Scan,
    Marks,
}

pub struct CatalogWriter<'a> {
    cx: &'a Context,
    publication: &'a BucketPublication,
    /// Identifies the run of the NATS server that the log was recovered from.
    server: String,
    /// The append that waits for the state stream's acknowledgement. Changes collect in the scheduler meanwhile.
    appending: Option<BoxFuture<'static, Result<u64, StateError>>>,
    log: Writer,
    view: CatalogEnd,
    /// The state stream's sequence of the last operation.
    state_seq: u64,
    /// The earlier epochs. They are deleted once this one is complete, that is, has announced the whole bucket.
    old_epochs: Vec<LogDescriptor>,
    /// The extra entries that begin and end the initial listing of a catalog with a key filter. `None` without a
    /// filter.
    marks: Option<ScopeMarks>,
    /// The source of the last operation that was signed.
    source: Source,
    /// Entries taken from the scheduler.
    taken: u64,
    /// The `done` senders of `announce`. Each is signalled when this many of the scheduler's entries are durable.
    waiters: VecDeque<(u64, oneshot::Sender<()>)>,
}

impl<'a> CatalogWriter<'a> {
    /// Recovers the log or starts an epoch. Also returns the scan state that follows from it.
    pub async fn recover(
        cx: &'a Context,
        publication: &'a BucketPublication,
        needs_new_epoch: bool,
    ) -> Result<(Self, ScanScheduler), PublishError> {
        cx.state.ensure().await?;
        let server = cx.state_server();
        let bucket = publication.bucket.name();
        let span = publication.status.span();
        let wanted = WantedCatalog { author: cx.me, bucket, doubted: needs_new_epoch, now: now_micros() / 1000 };
        // Free it first: recovery builds another one of the same size.
        *publication.inventory_mut() = Inventory::default();
        let Recovered { resumed, marks, oldest_epoch } =
            epochs::recover(cx, &server, &publication.filter, wanted).await?;
        let Resumed { descriptor, end, inventory, remembered, older, begun } = resumed;
        publication.oldest_epoch.get_or_init(|| oldest_epoch);
        let log = descriptor.id();
        if begun {
            info!(parent: span, code = "catalog_started", log = %log.short(), "started a new catalog of the bucket");
        } else {
            debug!(parent: span, log = %log.short(), "resuming catalog");
        }
        *publication.inventory_mut() = inventory;
        if end.complete {
            publication.set_complete();
        }
        let subject = cx.state.own_subject(log);
        let writer = Self {
            cx,
            publication,
            server,
            appending: None,
            log: Writer::new(cx.key.clone(), log, end.head, end.total),
            view: CatalogEnd { subject, descriptor, log, head: end.head, total: end.total, pending: None },
            state_seq: end.state_seq,
            old_epochs: older,
            marks,
            source: Source::Scan,
            taken: 0,
            waiters: VecDeque::new(),
        };
        writer.check_server()?;
        let min_age = u64::try_from(cx.settle.as_millis()).unwrap_or(u64::MAX);
        Ok((writer, ScanScheduler::new(remembered, end.complete, min_age)))
    }

    pub fn oldest_epoch(&self) -> u64 {
        self.old_epochs.first().unwrap_or(&self.view.descriptor).epoch
    }

    /// Fails if the server has restarted, and may have lost acknowledged writes.
    pub fn check_server(&self) -> Result<(), PublishError> {
        let is_same = self.cx.state_server() == self.server;
        if is_same { Ok(()) } else { Err(PublishError::LogUncertain("the NATS server restarted")) }
    }

    /// Adds an object that this node wrote into the bucket itself. `done` is signalled once its entry is durable, or
    /// dropped if the filter excludes it. The scheduler returns the length of its queue, which ends with that entry.
    pub fn announce(&mut self, scheduler: &mut ScanScheduler, put: Put, done: oneshot::Sender<()>) {
        if self.publication.filter.admits(put.key.as_str()) {
            self.waiters.push_back((self.taken + scheduler.announce(put) as u64, done));
        }
    }

    /// The entries of the next operation. All earlier ones must be committed. Queued marks go first. `intercept`
    /// removes the scheduler's `Complete` entry, which ends the initial listing, and queues the end mark in its place.
    fn next_entries(&mut self, scheduler: &mut ScanScheduler) -> Option<(Source, Catalog)> {
        loop {
            if let Some(marks) = &mut self.marks
                && let Some(entries) = marks.take(&self.publication.inventory(), scheduler.remembered())
            {
                return Some((Source::Marks, entries));
            }
            let changes = scheduler.take()?;
            self.taken += changes.entries().len() as u64;
            let changes = match &mut self.marks {
                Some(marks) => marks.intercept(changes),
                None => Some(changes),
            };
            if let Some(changes) = changes {
                return Some((Source::Scan, changes));
            }
        }
    }

    /// Signs and appends the collected changes, unless an append is in flight.
    pub fn flush(&mut self, scheduler: &mut ScanScheduler) {
        if self.appending.is_none()
            && let Some((source, changes)) = self.next_entries(scheduler)
            && let Some(operation) = self.log.stage(changes, now_micros())
        {
            let commit = Commit::own(operation.raw().clone());
            let expected = self.state_seq;
            let state = Arc::clone(&self.cx.state);
            let CatalogEnd { descriptor, subject, .. } = self.view.clone();
            let append = async move { state.append_own(&descriptor, &subject, &commit, expected).await };
            self.appending = Some(Box::pin(append));
            self.source = source;
        }
    }

    /// The result of the append in flight, for [`commit`](Self::commit). Cancel-safe.
    pub async fn appended(&mut self) -> Result<u64, StateError> {
        let Some(append) = &mut self.appending else { return pending().await };
        let result = append.await;
        self.appending = None;
        result
    }

    /// Applies the appended operation, now that it is durable.
    pub async fn commit(
        &mut self,
        appended: Result<u64, StateError>,
        scheduler: &mut ScanScheduler,
    ) -> Result<(), PublishError> {
        if matches!(appended, Err(StateError::Conflict { .. })) {
            // A server that has lost the end of the log rejects the append too.
            self.check_server()?;
        }
        self.state_seq = appended?;
        failpoint::hit("catalog-stored");
        let Some(operation) = self.log.appended() else { return Ok(()) };
        let publication = self.publication;
        let entries = operation.entries();
        let is_end = |entry| matches!(ScopeMark::of(entry), Some(ScopeMark::End(_)));
        // A filtered catalog has an end mark in place of the scheduler's `Complete` entry, so that is translated back.
        let changes = match self.source {
            Source::Scan => entries,
            Source::Marks if entries.iter().any(is_end) => &[CatalogEntry::Complete],
            Source::Marks => &[],
        };
        let is_complete = {
            let mut inventory = publication.inventory_mut();
            let is_complete = scheduler.on_committed(&mut inventory, changes);
            // Receipts refer to objects by the numbers of their entries.
            inventory.number(&operation, self.state_seq);
            is_complete
        };
        entries.iter().filter_map(|entry| entry.key()).for_each(|key| publication.clear_read_failure(key));
        // Offer the new objects to content validation, in which nodes vote on whether an object is valid.
        self.cx.validation.report(changes.iter().filter_map(|entry| publication.candidate(self.cx.me, entry)));
        self.view.total = self.log.total();
        self.view.head = self.log.head();
        let bytes = operation.body().content.amount().bytes;
        let messages = changes.iter().filter(|entry| entry.key().is_some()).count() as u64;
        publication.status.count_done(Count { messages, bytes });
        publication.status.count_operation();
        while let Some((_, done)) = self.waiters.pop_front_if(|(after, _)| *after <= self.taken) {
            let _ = done.send(());
        }
        if is_complete {
            for descriptor in std::mem::take(&mut self.old_epochs) {
                // `None`: there is no progress record to purge along with the log.
                self.cx.state.delete_log(&descriptor, &self.cx.state.own_subject(descriptor.id()), None).await?;
            }
            publication.set_complete();
            let inventory = publication.inventory();
            info!(
                parent: publication.status.span(),
                code = "catalog_complete",
                objects = inventory.len(),
                bytes = inventory.bytes(),
                "initial scan of the bucket is complete"
            );
        }
        Ok(())
    }

    /// Publishes the durable end of the log. `pending` counts the changes that are not durable yet.
    pub fn update_view(&mut self, pending: Option<u64>) {
        self.view.pending = pending.map(|pending| pending + self.marks.as_ref().map_or(0, ScopeMarks::pending));
        self.publication.set_view(&self.view);
    }
}
