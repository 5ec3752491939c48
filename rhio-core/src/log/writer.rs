//! Signs a log's operations, one at a time.
//!
//! Invariant: **an operation leaves the node only after the state stream has acknowledged it**, and only then is the
//! next one signed. A crash therefore leaves either no trace of an operation, or all of it in the state stream, from
//! which every subscriber is served. No sequence number is used twice. Appends use compare-and-set on the writer's
//! head, so if two processes share a key, one of them is rejected.

use p2panda_core::SigningKey;

use super::body::{Body, BodyContent};
use super::operation::{Head, Operation};
use super::total::Total;
use crate::id::LogId;

/// Writes one log.
#[derive(Debug)]
pub struct Writer {
    key: SigningKey,
    log: LogId,
    head: Option<Head>,
    total: Total,
    /// Signed, and not known to be durable.
    staged: Option<Operation>,
}

impl Writer {
    /// Continues a log at its durable end.
    pub fn new(key: SigningKey, log: LogId, head: Option<Head>, total: Total) -> Self {
        Self { key, log, head, total, staged: None }
    }

    /// The log.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// The last operation that is durable.
    pub fn head(&self) -> Option<Head> {
        self.head
    }

    /// Log totals including the durable head.
    pub fn total(&self) -> Total {
        self.total
    }

    /// The operation that waits for the state stream's acknowledgement.
    pub fn staged(&self) -> Option<&Operation> {
        self.staged.as_ref()
    }

    /// Signs the next operation; `None` if one is already staged. `now` is in microseconds since the Unix epoch.
    ///
    /// The caller appends it to the state stream and calls [`Writer::appended`]. If the append fails, the caller must
    /// append the same operation again, or drop this writer and recover the log.
    pub fn stage(&mut self, content: impl Into<BodyContent>, now: u64) -> Option<&Operation> {
        if self.staged.is_some() {
            return None;
        }
        let body = Body { before: self.total, content: content.into() };
        Some(self.staged.insert(Operation::sign(&self.key, self.log, self.head, now, body)))
    }

    /// Records that the staged operation is durable, and returns it for sending.
    pub fn appended(&mut self) -> Option<Operation> {
        let operation = self.staged.take()?;
        (self.head, self.total) = (Some(operation.head()), operation.after());
        Some(operation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::catalog::{Catalog, CatalogEntry};
    use crate::log::chain::Chain;
    use crate::log::descriptor::Kind;

    #[test]
    fn stages_one_operation_at_a_time_and_chains_them() {
        let key = SigningKey::from_bytes(&[1; 32]);
        let mut chain = Chain::new(key.verifying_key().into(), LogId::from_bytes([5; 32]), Kind::Bucket);
        let mut writer = Writer::new(key, chain.log(), None, Total::default());
        let content = || Catalog::new(vec![CatalogEntry::Complete]).unwrap();
        assert!(writer.appended().is_none());
        for _ in 0..3 {
            assert!(writer.stage(content(), 0).is_some());
            assert!(writer.stage(content(), 0).is_none(), "the previous operation is not durable yet");
            assert_eq!(writer.head(), chain.head());
            chain.accept(&writer.appended().unwrap()).unwrap();
        }
        assert_eq!((writer.head(), writer.total()), (chain.head(), chain.total()));
    }
}
