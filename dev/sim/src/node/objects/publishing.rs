//! What the author of a catalog has to say: listings in, entries out. [`ScanScheduler`] decides, this looks for it.

use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::index::StoreError;
use rhio_objects_proto::markers::CommitMarkers;
use rhio_objects_proto::publisher::inventory::{Inventory, ListingOutcome, Snapshot};
use rhio_objects_proto::publisher::resume::Resumed;
use rhio_objects_proto::publisher::scan::{ScanRequest, ScanResult, ScanScheduler, ScannedObject};

use super::index::SaveTimer;
use super::serve::View;
use crate::base::MS;
use crate::broken::Broken;
use crate::bucket::client;
use crate::exec::{Cx, Job};
use crate::model::bucket::Object;

/// Maximum concurrent HEADs and reads of objects.
const MAX_RUNNING: usize = 3;
/// So small that most runs compact their catalog.
const COMPACTION_SLACK: u64 = 12;

/// A new epoch that is being written from the inventory.
struct Compaction {
    snapshot: Snapshot,
    /// The previous epoch, which is served meanwhile.
    served: View,
    /// The entries that are signed so far.
    signed: Vec<CatalogEntry>,
}

/// The catalog's state, and the changes to sign.
pub struct Publishing {
    cx: Cx,
    broken: Option<Broken>,
    pub descriptor: LogDescriptor,
    pub state_seq: u64,
    /// The run of the NATS server that is known to have the whole log.
    pub server: u64,
    pub inventory: Inventory,
    pub census: ScanScheduler,
    pub writer: Writer,
    pub older: Vec<LogDescriptor>,
    compaction: Option<Compaction>,
    saves: SaveTimer,
    /// Looks that are being taken, each with when it was begun.
    pub running: Vec<Job<(ScanRequest, ScanResult, u64)>>,
    /// When it looks again whether an object is still.
    alarm: u64,
}

fn put_of(key: &ObjectKey, object: &Object) -> Put {
    let Object { version, modified, etag, .. } = object;
    let (hash, attributes, etag) = (version.hash(), version.attributes(), etag.to_string());
    Put { key: key.clone(), hash, size: version.size(), modified: *modified, etag, attributes }
}

fn seen_of(key: &ObjectKey, object: &Object) -> ScannedObject {
    let (size, modified, etag) = (object.version.size(), object.modified, object.etag.to_string());
    ScannedObject { key: key.clone(), size, modified, etag }
}

/// Takes a look.
async fn take(cx: &Cx, look: &ScanRequest, broken: Option<Broken>) -> ScanResult {
    let key = look.key();
    let echo = broken == Some(Broken::Echo);
    let object = match client::head(cx, key).await {
        Ok(Some(object)) if object.frozen && broken == Some(Broken::UnreadIsGone) => return ScanResult::Gone,
        Ok(Some(object)) => object,
        Ok(None) => return ScanResult::Gone,
        Err(_) => return ScanResult::Failed("no answer".to_owned()),
    };
    let seen = seen_of(key, &object);
    match look {
        _ if object.origin.is_some() && !echo => ScanResult::Foreign(seen.etag),
        ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => ScanResult::There(seen),
        ScanRequest::Read { seen: wanted, exact: true } if *wanted != seen => ScanResult::Changed(Some(seen)),
        ScanRequest::Read { .. } if object.frozen => ScanResult::Failed("frozen".to_owned()),
        ScanRequest::Read { .. } => ScanResult::Put(put_of(key, &object)),
    }
}

impl Publishing {
    pub fn new(cx: &Cx, found: Resumed, server: u64) -> Self {
        let (key, broken) = cx.with(|w| (w.key(cx.node), w.config.broken));
        let settle = cx.with(|w| w.config.buckets.as_ref().map_or(0, |buckets| buckets.settle));
        let Resumed { descriptor, end, inventory, remembered, older, .. } = found;
        let remembered = if end.complete { Inventory::default() } else { remembered };
        let writer = Writer::new(key, descriptor.id(), end.head, end.total);
        Self {
            cx: cx.clone(),
            broken,
            descriptor,
            state_seq: end.state_seq,
            server,
            inventory,
            census: ScanScheduler::new(remembered, end.complete, settle),
            writer,
            older,
            compaction: None,
            saves: SaveTimer::new(cx),
            running: Vec::new(),
            alarm: 0,
        }
    }

    fn now_ms(&self) -> u64 {
        self.cx.now() / MS
    }

    /// Takes a page of a listing.
    pub fn page(&mut self, page: Vec<(ObjectKey, Object)>) {
        let now = self.now_ms();
        for (key, object) in page {
            self.census.see(&mut self.inventory, seen_of(&key, &object), false, now);
        }
    }

    pub fn end_listing(&mut self, complete: bool) {
        let now = self.now_ms();
        let ended = self.census.finish_listing(&mut self.inventory, complete, now);
        if matches!(ended, ListingOutcome::Empty { .. }) && self.broken == Some(Broken::TrustEmpty) {
            for key in self.inventory.keys_after(None).collect::<Vec<_>>() {
                self.census.on_result(&mut self.inventory, ScanRequest::Find(key), ScanResult::Gone, (now, now));
            }
        }
    }

    /// Lets as many looks be taken as may be.
    pub fn fill(&mut self) {
        let now = self.now_ms();
        while self.running.len() < MAX_RUNNING {
            let Some(look) = self.census.next(&self.inventory, now) else { break };
            let trusted = match (self.broken, &look) {
                (Some(Broken::TrustListing), ScanRequest::Find(_)) => Some(ScanResult::Gone),
                (Some(Broken::SkipWitness | Broken::TrustEmpty), ScanRequest::Witness(key)) => {
                    Some(ScanResult::Foreign(key.to_string()))
                }
                _ => None,
            };
            if let Some(found) = trusted {
                self.census.on_result(&mut self.inventory, look, found, (now, now));
                continue;
            }
            let (cx, broken) = (self.cx.clone(), self.broken);
            self.running.push(Box::pin(async move {
                let found = take(&cx, &look, broken).await;
                (look, found, now)
            }));
        }
        if let Some(due) = self.census.next_due().filter(|due| *due != self.alarm) {
            self.alarm = due;
            self.cx.wake_in((due * MS).saturating_sub(self.cx.now()).max(MS));
        }
    }

    pub fn found(&mut self, look: ScanRequest, found: ScanResult, begun: u64) {
        let found = match (found, self.broken) {
            (ScanResult::Failed(_), Some(Broken::WaitForUnread)) => return,
            (found, _) => found,
        };
        let now = self.now_ms();
        self.census.on_result(&mut self.inventory, look, found, (begun, now));
    }

    /// Whether a compaction is due, and can start.
    pub fn needs_compaction(&self) -> bool {
        self.compaction.is_none()
            && self.writer.staged().is_none()
            && self.inventory.needs_compaction(&self.writer.total(), Some(COMPACTION_SLACK))
    }

    /// Starts to write the inventory to this new epoch.
    pub fn start_compaction(&mut self, descriptor: LogDescriptor) {
        let snapshot = Snapshot::new(CommitMarkers::default());
        self.compaction = Some(Compaction { snapshot, served: self.view(), signed: Vec::new() });
        self.writer = Writer::new(self.cx.with(|w| w.key(self.cx.node)), descriptor.id(), None, Total::default());
        self.state_seq = 0;
        self.older.push(std::mem::replace(&mut self.descriptor, descriptor));
    }

    /// The durable end of the epoch that is served.
    pub fn view(&self) -> View {
        let pending = self.census.pending();
        if let Some(compaction) = &self.compaction {
            return View { pending, ..compaction.served.clone() };
        }
        View { descriptor: self.descriptor.clone(), head: self.writer.head(), total: self.writer.total(), pending }
    }

    /// Fails once an index has. Nothing that was computed since may leave the process.
    pub fn check_index(&mut self) -> Result<(), StoreError> {
        self.inventory.trim();
        self.inventory.failure().or_else(|| self.census.failure()).map_or(Ok(()), Err)
    }

    /// Signs the next operation, if there are changes and all earlier ones are stored.
    pub fn stage(&mut self) -> Result<(), StoreError> {
        if self.writer.staged().is_some() {
            return Ok(());
        }
        let entries = match &mut self.compaction {
            Some(compaction) => compaction.snapshot.take(&self.inventory),
            None => self.census.take(),
        };
        let Some(entries) = entries else { return Ok(()) };
        if self.broken != Some(Broken::SignFromFailedIndex) {
            self.check_index()?;
        }
        if let Some(Compaction { snapshot, served, signed }) = &mut self.compaction {
            signed.extend_from_slice(entries.entries());
            if snapshot.is_done() {
                let node = self.cx.node;
                let log = served.descriptor.id();
                self.cx.with(|w| {
                    w.objects.check(|catalogs| catalogs.check_snapshot(node, log, served.total.items, signed))
                });
            }
        }
        self.writer.stage(entries, self.cx.now() / 1000);
        Ok(())
    }

    /// The staged operation is stored.
    pub fn appended(&mut self, state_seq: u64) {
        self.state_seq = state_seq;
        let Some(operation) = self.writer.appended() else { return };
        if self.compaction.is_some() {
            self.inventory.renumber(&operation, state_seq);
            self.compaction.take_if(|compaction| compaction.snapshot.is_done());
        } else {
            self.census.on_committed(&mut self.inventory, operation.entries());
            self.inventory.number(&operation, state_seq);
        }
        if self.saves.take_due() {
            self.inventory.save(&[]);
        }
    }

    /// The earlier epochs, once this one is complete.
    pub fn take_obsolete_epochs(&mut self) -> Vec<LogDescriptor> {
        let is_complete = self.compaction.is_none() && self.inventory.is_complete();
        if is_complete { std::mem::take(&mut self.older) } else { Vec::new() }
    }
}
