//! Checks that a receipt is about this node's version of its own log, before a wait counts it.
//!
//! A receipt is a subscriber's signed statement of which items of a log it stores, by their numbers. If the author has
//! lost the end of its log and signed another, the same numbers mean other data. So the hash of the receipt's head, the
//! last operation that it covers, must be in the author's chain.

use std::collections::BTreeMap;

use rhio_core::id::LogId;
use rhio_core::log::operation::Head;
use rhio_core::receipts::format::Receipt;
use rhio_nats::state::StateError;

use crate::context::Context;
use crate::receipt_store::ReceiptKey;

/// Whether the author still appends to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogState {
    Live,
    Closed,
}

/// Remembers the last head that was checked for each signer, log and subscription, and the result.
#[derive(Default)]
pub struct ChainCheck(BTreeMap<ReceiptKey, (Head, bool)>);

impl ChainCheck {
    /// The valid receipts that `is_wanted` accepts, for one of this node's logs, which ends at `end`. A receipt beyond
    /// `end` counts only if the log is closed, because subscribers may hold more of such a log than its author does.
    pub async fn receipts(
        &mut self,
        cx: &Context,
        log: LogId,
        end: Option<Head>,
        state: LogState,
        is_wanted: impl Fn(&Receipt) -> bool,
    ) -> Result<Vec<Receipt>, StateError> {
        let mut valid = Vec::new();
        for receipt in cx.receipts.of(log) {
            let Some((head, end)) = receipt.claim().head.zip(end) else { continue };
            if !is_wanted(&receipt) || receipt.claim().author != cx.me {
                continue;
            }
            let is_valid = match self.0.get(&receipt.key()) {
                _ if head.seq > end.seq => state == LogState::Closed,
                _ if head.seq == end.seq => head == end,
                Some((checked, is_valid)) if *checked == head => *is_valid,
                _ => {
                    // A pruned operation has no hash to compare. It passes, as its messages have left the source.
                    let hash = cx.state.hash_of(&cx.state.own_subject(log), head.seq).await?;
                    let is_valid = hash.is_none_or(|hash| hash == head.hash);
                    self.0.insert(receipt.key(), (head, is_valid));
                    is_valid
                }
            };
            valid.extend(is_valid.then_some(receipt));
        }
        Ok(valid)
    }
}
