//! Tests the presumption that one subscriber wrote the destination's [unattributed](ExistingCopies::is_unattributed)
//! messages. After a loss of the state stream it holds, and the last of them stands for all earlier ones. It does not if
//! subscribers with other state streams wrote different subjects, and stopped at different positions.
//!
//! One subscriber writes a log in order. So each message that the destination lacks between two that it stores has left an
//! unused sequence between them. A *hole* is a run of missing messages for which there are too few such sequences.
//!
//! The first commit relies on the result, and can end further searches. So the search covers the stream's later logs too.
//! If they pause before a message from another origin, it continues with the next comparison, which alone can skip more.
//!
//! Missing messages that form no hole may still be undelivered, so they are reported.

mod gap;
mod inventory;
mod reading;

use inventory::Inventory;
use reading::{Pass, Reading, is_store};
use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::record::Position;
use rhio_core::wire::Watermark;

use super::error::DedupError;
use super::existing_copies::ExistingCopies;
use super::io::Io;
use super::target::Target;
use crate::identity::source::precedes;
use crate::subscriber::applier::Cursor;

pub(super) struct HoleSearch<'a, I: Io> {
    pub target: &'a Target<'a, I>,
    pub existing_copies: &'a ExistingCopies<'a, I>,
    pub cursor: Cursor,
    /// The source timestamp up to which the checkpoint or a watermark covers all subjects.
    pub reached: u64,
    /// The stored message before which recovery skips the log.
    pub presumed_start: Option<Position>,
    /// An operation that the provider is known to have.
    pub seen: Option<OpSeq>,
}

impl<I: Io> HoleSearch<'_, I> {
    /// The watermark that the unattributed messages seem to give, if a hole refutes it or the log pauses before it.
    /// Fails while the provider's logs end too early to decide.
    pub async fn find(&self) -> Result<Option<Watermark>, I::Error> {
        let Self { target, existing_copies, cursor, reached, presumed_start, seen } = *self;
        let Some(newest) = existing_copies.newest_unattributed.filter(|newest| *newest > cursor.through.time) else {
            return Ok(None);
        };
        // An unattributed message from another origin may yet become a watermark.
        let has_copies_ahead = existing_copies.newest_unattributed_copy > Some(reached);
        // A checkpoint in this or a related log shows that the subscription has already continued these messages.
        let has_continued = cursor.local > LocalSeq(0) && !has_copies_ahead;
        if has_continued || self.has_earlier_checkpoint().await? {
            return Ok(None);
        }
        let mut inventory = Inventory::scan(target, existing_copies, cursor.through, reached).await?;
        let reading = Reading { target, existing_copies, cursor, presumed_start, seen };
        let findings = reading.run(&mut inventory, Pass::Manifests, newest).await?;
        // Recovery relies on the log's own messages at once, so no later comparison could test them.
        if let Some(own) = inventory.last_own.filter(|own| findings.paused.is_some_and(|at| at.time < own.time)) {
            return match target.io.replica() {
                Some(replica) => Err(DedupError::ReplicaExhausted(replica).into()),
                None => Ok(Some(target.watermark(own))),
            };
        }
        if let Some((from, last)) = findings.hole.zip(findings.last)
            && !precedes(last, from)
            && !existing_copies.has_original
            && !is_store(target.log)
        {
            inventory.unload();
            let confirmed = reading.run(&mut inventory, Pass::Payloads { above: from }, last.time).await?;
            if confirmed.hole.is_some() {
                return Ok(Some(target.watermark(last)));
            }
        }
        if findings.presumed.at_most > 0 {
            target.io.report_presumed(findings.presumed).await?;
        }
        Ok(None)
    }

    /// Whether the subscription has changed its filter, which leaves holes that the earlier checkpoints describe.
    async fn has_earlier_checkpoint(&self) -> Result<bool, I::Error> {
        for earlier in &self.target.scopes.earlier {
            if self.target.io.has_checkpoint(&earlier.id).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
