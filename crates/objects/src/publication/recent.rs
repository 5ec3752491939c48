//! The catalog's latest durable operations. Subscribers that are up to date get them from here, because finding one in
//! the state stream takes a binary search and a consumer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::operation::Operation;
use tokio::time::Instant;

/// The total size of the encoded operations.
const MAX_BYTES: usize = 256 << 10;
/// Frees an idle publication's memory. Later subscribers read the state stream, and so notice if it has lost the log.
const TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct RecentOperations(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// Each with the time of its acknowledgement, oldest first.
    operations: VecDeque<(Instant, Arc<Operation>)>,
    bytes: usize,
}

impl Queue {
    fn trim(&mut self, now: Instant) {
        while let Some((at, oldest)) = self.operations.front()
            && (self.bytes > MAX_BYTES || now >= *at + TTL)
        {
            self.bytes -= oldest.raw().len();
            self.operations.pop_front();
        }
    }
}

impl RecentOperations {
    pub fn push(&self, operation: Arc<Operation>, now: Instant) {
        let mut queue = self.0.lock();
        queue.bytes += operation.raw().len();
        queue.operations.push_back((now, operation));
        queue.trim(now);
    }

    pub fn get(&self, log: LogId, seq: OpSeq) -> Option<Arc<Operation>> {
        let queue = self.0.lock();
        let mut newest_first = queue.operations.iter().rev().map(|(_, operation)| operation);
        newest_first.find(|operation| operation.seq() == seq && operation.log() == log).cloned()
    }

    pub fn expire(&self, now: Instant) {
        self.0.lock().trim(now);
    }

    pub fn clear(&self) {
        *self.0.lock() = Queue::default();
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::log::catalog::{Catalog, CatalogEntry};
    use rhio_core::log::total::Total;
    use rhio_core::log::writer::Writer;
    use rhio_core::object::ObjectKey;

    use super::*;

    #[test]
    fn operations_stay_within_the_size_and_the_ttl() {
        let log = LogId::from_bytes([2; 32]);
        let mut writer = Writer::new(p2panda_core::SigningKey::from_bytes(&[1; 32]), log, None, Total::default());
        let recent = RecentOperations::default();
        let start = Instant::now();
        for _ in 0..500 {
            let delete = CatalogEntry::Delete(ObjectKey::new("k".repeat(1000)).unwrap());
            writer.stage(Catalog::take(&mut VecDeque::from([delete])).unwrap(), 1);
            recent.push(Arc::new(writer.appended().unwrap()), start);
        }
        let found = |log, seq| recent.get(log, OpSeq(seq)).map(|operation| operation.seq().0);
        assert_eq!(
            [found(log, 0), found(log, 400), found(log, 499), found(log, 500)],
            [None, Some(400), Some(499), None]
        );
        assert_eq!(found(LogId::from_bytes([3; 32]), 499), None);
        recent.expire(start + TTL);
        assert_eq!((found(log, 499), recent.0.lock().bytes), (None, 0));
    }
}
