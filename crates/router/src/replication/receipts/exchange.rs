//! Reads and writes receipts, for both ends of a receipt stream, and tracks which of them the peer already has.
//!
//! A receipt is a subscriber's signed statement of what it stores of a log. Its key is the signer, the log and the
//! subscription, and a receipt with a higher rank replaces the earlier one of its key.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::receipts::format::{MAX_RECEIPT_LEN, Receipt};
use rhio_core::wire::CloseCode;
use rhio_net::protocol::receipts::RECEIPT;
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use tokio::time::timeout;

use crate::replication::receipt_store::{Rank, RankedReceipt, ReceiptKey, Receipts};
use crate::runtime::timeouts::FRAME_TIMEOUT;

/// One end of a stream about one author's logs.
pub(super) struct Exchange<'a> {
    store: &'a Receipts,
    author: PublicKey,
    /// The latest receipt of each key that the peer is known to have.
    known: Mutex<BTreeMap<ReceiptKey, Rank>>,
}

impl<'a> Exchange<'a> {
    pub fn new(store: &'a Receipts, author: PublicKey) -> Self {
        Self { store, author, known: Mutex::default() }
    }

    /// The next receipt, verified; `None` for the end of the initial list.
    pub async fn read(&self, reader: &mut FrameReader) -> Result<Option<Receipt>, StreamError> {
        let raw = reader.next_extension(RECEIPT, MAX_RECEIPT_LEN).await?.ok_or(StreamError::Closed(CloseCode::Done))?;
        if raw.is_empty() {
            return Ok(None);
        }
        // A copy does not keep the stream's buffer alive.
        let receipt = Receipt::decode(Bytes::copy_from_slice(&raw)).ok();
        let receipt = receipt.filter(|receipt| receipt.claim().author == self.author);
        Ok(Some(receipt.ok_or(DecodeError::Invalid("receipt"))?))
    }

    /// Keeps a receipt that the peer has sent.
    pub fn accept(&self, receipt: Receipt) {
        let key = receipt.key();
        let new = RankedReceipt::from(receipt);
        self.known.lock().insert(key, new.rank);
        self.store.insert(new);
        // This bounds the map by the store.
        if self.store.get(&key).is_none() {
            self.known.lock().remove(&key);
        }
    }

    /// Sends the receipts of which the peer has an earlier version, and those for which `is_wanted` holds.
    pub async fn push(
        &self,
        writer: &mut FrameWriter,
        is_wanted: impl Fn(&ReceiptKey) -> bool,
    ) -> Result<(), StreamError> {
        let due = {
            let known = self.known.lock();
            self.store.select(|RankedReceipt { receipt, rank }| {
                let key = receipt.key();
                receipt.claim().author == self.author
                    && known.get(&key).map_or_else(|| is_wanted(&key), |had| had < rank)
            })
        };
        for RankedReceipt { receipt, rank } in due {
            self.known.lock().insert(receipt.key(), rank);
            send(writer, RECEIPT, &receipt.encode()).await?;
        }
        Ok(())
    }
}

pub(super) async fn send(writer: &mut FrameWriter, kind: u8, payload: &[u8]) -> Result<(), StreamError> {
    timeout(FRAME_TIMEOUT, writer.send_extension(kind, payload)).await.map_err(|_| StreamError::Timeout)?
}
