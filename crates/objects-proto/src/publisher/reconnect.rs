//! Decides whether an author may continue the catalog that it has in memory, after a NATS restart or a failed append.
//!
//! An operation leaves the node only after it is stored, so the [`Writer`]'s head is the last one that this process can
//! have sent. If the stored log still ends with it, continuing signs no sequence number twice. A process that has just
//! started has no such proof, and [resumes](super::resume) instead.
//!
//! The proof covers only this process. After a restart, the caller must not continue if it knows of another one with its key.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::writer::Writer;

/// The last commit of a stored catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastCommit {
    /// Its sequence number in the state stream.
    pub state_seq: u64,
    pub head: Head,
}

/// How a stored catalog compares with its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredEnd {
    /// It ends with the writer's head. A staged operation must be appended again, unchanged: the first append may still
    /// be stored.
    Same,
    /// It ends with the staged operation, at this sequence number of the state stream.
    Staged(u64),
    /// Another process has continued it, or started a newer epoch. The caller must load the catalog again.
    Superseded,
    /// It lacks operations that subscribers may have. The caller must start a new epoch.
    Lost,
}

/// Compares the stored end of a catalog with its writer. `known` are the bucket's stored catalogs, oldest epoch first.
/// They must be read after `last`, because a state stream that was emptied looks like an unused log.
pub fn compare(
    descriptor: &LogDescriptor,
    writer: &Writer,
    last: Option<LastCommit>,
    known: &[LogDescriptor],
) -> StoredEnd {
    match known.last() {
        Some(newest) if newest == descriptor => {}
        Some(newest) if newest.epoch > descriptor.epoch => return StoredEnd::Superseded,
        _ => return StoredEnd::Lost,
    }
    let staged = writer.staged().map(Operation::head);
    match last {
        _ if last.map(|last| last.head) == writer.head() => StoredEnd::Same,
        Some(last) if Some(last.head) == staged => StoredEnd::Staged(last.state_seq),
        Some(last) if writer.head().is_none_or(|head| head.seq < last.head.seq) => StoredEnd::Superseded,
        _ => StoredEnd::Lost,
    }
}

/// Decides what to do about a subscriber that has a signed operation of the epoch `presented`, and so rejects an older one.
/// `known` are the bucket's stored catalogs. `None` if the author continues with the epoch `served`.
pub fn compare_epochs(served: u64, presented: u64, known: &[LogDescriptor], now_ms: u64) -> Option<StoredEnd> {
    if presented <= served {
        None
    } else if known.iter().any(|stored| stored.epoch >= presented) {
        // The other process may still run. If each started a new epoch, they would never agree on one.
        Some(StoredEnd::Superseded)
    } else {
        // A new epoch is numbered by the clock.
        (presented < now_ms).then_some(StoredEnd::Lost)
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::log::catalog::Catalog;
    use rhio_core::log::total::Total;

    use super::*;
    use crate::fixtures::{author, put_entry, signer};

    fn log(epoch: u64) -> LogDescriptor {
        LogDescriptor::bucket(author(), epoch, "b")
    }

    /// A writer that has signed an operation for each name, of which the last is staged. Also returns that operation.
    fn signed(names: &[&str]) -> (Writer, Option<LastCommit>) {
        let mut writer = Writer::new(signer(), log(5).id(), None, Total::default());
        for name in names {
            writer.appended();
            writer.stage(Catalog::new(vec![put_entry(name)]).unwrap(), 0);
        }
        let last = writer.staged().map(|operation| LastCommit { state_seq: 9, head: operation.head() });
        (writer, last)
    }

    #[test]
    fn a_catalog_continues_only_from_the_writers_own_end() {
        let (writer, _) = signed(&["a", "b", "c"]);
        for (stored, expected) in [
            (&["a", "b"][..], StoredEnd::Same),
            (&["a", "b", "c"][..], StoredEnd::Staged(9)),
            (&["a", "b", "other"][..], StoredEnd::Superseded),
            (&["a", "other"][..], StoredEnd::Lost),
            (&["a"][..], StoredEnd::Lost),
            (&[][..], StoredEnd::Lost),
        ] {
            assert_eq!(compare(&log(5), &writer, signed(stored).1, &[log(4), log(5)]), expected, "{stored:?}");
        }
    }

    #[test]
    fn a_catalog_continues_only_as_the_newest_stored_epoch() {
        let (writer, _) = signed(&[]);
        for (known, expected) in [
            (vec![log(5)], StoredEnd::Same),
            (vec![log(5), log(6)], StoredEnd::Superseded),
            (vec![log(4)], StoredEnd::Lost),
            (vec![], StoredEnd::Lost),
        ] {
            assert_eq!(compare(&log(5), &writer, None, &known), expected, "{known:?}");
        }
    }
}
