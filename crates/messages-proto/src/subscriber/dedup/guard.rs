//! Requests another comparison when a batch arrives that the last one did not cover.

use rhio_core::id::OpSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::wire::{Batch, LogState, Slot, Watermark};

use super::error::{DedupError, Recheck};
use super::io::Rival;
use super::target::start_time;

/// Whether the batches after a checked one need checking too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardState {
    Needed,
    Done,
}

/// The limits of a comparison.
#[derive(Debug)]
pub struct DedupGuard {
    descriptor: LogDescriptor,
    recheck: Recheck,
    /// The first operation that was not compared.
    pub(super) compared: OpSeq,
    /// The latest source timestamp that an existing copy can have.
    pub(super) horizon: Option<u64>,
    /// The timestamp up to which the subscriber had the log's messages, if the destination was scanned only from there.
    pub(super) scanned_from: Option<u64>,
    /// The checkpoints of earlier authors that are probably in the same source stream, and that no existing copy confirms
    /// or refutes.
    pub(super) unverified: Vec<Watermark>,
    /// The session's watermarks, if there are such checkpoints.
    watermarks: Vec<Watermark>,
}

impl DedupGuard {
    pub(super) fn new(descriptor: &LogDescriptor, recheck: Recheck, compared: OpSeq) -> Self {
        Self {
            descriptor: descriptor.clone(),
            recheck,
            compared,
            horizon: None,
            scanned_from: None,
            unverified: Vec::new(),
            watermarks: Vec::new(),
        }
    }

    /// Sets the watermarks below which the session writes nothing.
    #[must_use]
    pub fn with_watermarks(self, watermarks: &[Watermark]) -> Self {
        if self.unverified.is_empty() { self } else { Self { watermarks: watermarks.to_vec(), ..self } }
    }

    /// Checks a batch before it is applied. Fails with [`DedupError::Recheck`] if the log has to be compared again first.
    pub fn check(&self, rivals: &[Rival], batch: &Batch) -> Result<GuardState, DedupError> {
        // The applier rejects what does not decode or verify.
        let Ok(operation) = Operation::read_stored(batch.operation.clone()) else { return Ok(GuardState::Needed) };
        let mut records = operation.records().iter().zip(&batch.slots);
        let Some((first, _)) = records.find(|(_, slot)| matches!(slot, Slot::Present(..))) else {
            return Ok(GuardState::Needed);
        };
        let time = first.position.time;
        let is_copied = self.copied_before(rivals).is_some_and(|before| time < before);
        let needs_full_scan = self.scanned_from.is_some_and(|from| time < from);
        let is_uncompared = operation.seq() >= self.compared && self.horizon.is_some_and(|horizon| time <= horizon);
        // Records that a rival may write too need the destination's exclusive lock, and other records must release it.
        if is_copied != self.recheck.exclusive || needs_full_scan || is_uncompared {
            let full_scan = self.recheck.full_scan || needs_full_scan;
            return Err(DedupError::Recheck(Recheck { exclusive: is_copied, full_scan, seen: Some(operation.seq()) }));
        }
        self.check_unverified(&operation, batch)?;
        let is_needed = self.recheck.exclusive
            || time < start_time(&self.descriptor).max(self.horizon.unwrap_or_default())
            || self.unverified.iter().any(|watermark| time <= watermark.through.time);
        Ok(if is_needed { GuardState::Needed } else { GuardState::Done })
    }

    /// Refuses a message that an earlier author has probably delivered. Skipping it could lose it, because two streams
    /// can have one id, and writing it could repeat it.
    fn check_unverified(&self, operation: &Operation, batch: &Batch) -> Result<(), DedupError> {
        for (entry, slot) in operation.records().iter().zip(&batch.slots) {
            let Slot::Present(record, _) = slot else { continue };
            let covers = |watermark: &&Watermark| watermark.holds(entry.position, record.subject());
            if let Some(latest) = self.unverified.iter().filter(covers).max_by_key(|watermark| watermark.through.seq)
                && !self.watermarks.iter().any(|watermark| covers(&watermark))
            {
                return Err(DedupError::Unverified { filter: latest.filter.clone(), through: latest.through.seq });
            }
        }
        Ok(())
    }

    /// Whether the other subscriptions of the destination wait for this one.
    pub fn is_exclusive(&self) -> bool {
        self.recheck.exclusive
    }

    /// Ends exclusive access once the log is committed up to `next` and has nothing more.
    /// The [`DedupError::Recheck`] restarts the session with shared access.
    pub fn check_idle(&self, next: OpSeq, state: Option<&LogState>) -> Result<(), DedupError> {
        let announced = state.and_then(|state| state.head).map(|head| head.seq).max(self.recheck.seen);
        if self.recheck.exclusive && announced < Some(next) {
            Err(DedupError::Recheck(Recheck::default()))
        } else {
            Ok(())
        }
    }

    /// The timestamp before which the log's records may be copies of a rival's. Two subscriptions that wrote those at
    /// the same time would not see each other's.
    fn copied_before(&self, rivals: &[Rival]) -> Option<u64> {
        let source = self.descriptor.source()?;
        // Copies predate the source's Created time, but some NATS versions keep that in a restore. So if a rival has an
        // earlier log with the same time (the original), they are only known to predate the start of this log.
        let is_original = |log: &LogDescriptor| {
            log.epoch < self.descriptor.epoch && log.source().is_some_and(|other| other.created == source.created)
        };
        let has_original = rivals.iter().flat_map(|rival| &rival.logs).any(is_original);
        (!rivals.is_empty()).then(|| if has_original { start_time(&self.descriptor) } else { source.created })
    }
}
