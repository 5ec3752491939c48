//! The fence of a subscription's write journal: a compare-and-set before each write or delete in the bucket.

use std::cell::Cell;

use crate::base::NodeId;
use crate::broken::Broken;
use crate::bucket::client::Failed;
use crate::exec::Cx;

pub struct Journal {
    cx: Cx,
    author: NodeId,
    /// The version that this session has read or written last. `None` once another process has replaced it.
    version: Cell<Option<u64>>,
}

impl Journal {
    /// It must run before the stored catalog is read.
    pub fn open(cx: &Cx, author: NodeId) -> Self {
        let version = cx.with(|w| *w.objects.journal_versions.entry((cx.node, author)).or_default());
        Self { cx: cx.clone(), author, version: Cell::new(Some(version)) }
    }

    /// Fails if another process has written the journal.
    pub fn record(&self) -> Result<(), Failed> {
        if self.cx.breaks(Broken::SkipJournal) {
            return Ok(());
        }
        let written = self.cx.with(|w| {
            let stored = w.objects.journal_versions.entry((self.cx.node, self.author)).or_default();
            (Some(*stored) == self.version.get()).then(|| {
                *stored += 1;
                *stored
            })
        });
        self.version.set(written);
        written.map(drop).ok_or(Failed::Conflict)
    }

    pub fn is_fenced(&self) -> bool {
        self.version.get().is_none()
    }
}
