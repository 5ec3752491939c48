//! Saves an inventory with its index, and restores it.

use serde::{Deserialize, Serialize};

use super::Inventory;
use crate::hidden::HiddenFolders;
use crate::index::{Index, LogEnd, ObjectTable, TableState, tables};

#[derive(Serialize, Deserialize)]
struct Saved {
    end: LogEnd,
    objects: TableState,
    unread: TableState,
    unread_paths: usize,
    hidden: HiddenFolders,
    compactions: u32,
    bytes: u64,
    complete: bool,
    tombstones: u64,
    note: Vec<u8>,
}

impl Inventory {
    /// Commits the index, with a `note` for the caller that restores it. Does nothing unless the inventory is the result
    /// of its log: the last entry is [numbered](Self::number), and no compaction is in progress.
    pub fn save(&mut self, note: &[u8]) {
        let Some(end) = self.log_end() else { return };
        self.index.save(&Saved {
            end,
            objects: self.objects.state(),
            unread: self.unread.state(),
            unread_paths: self.unread_paths,
            hidden: self.hidden.clone(),
            compactions: self.compactions,
            bytes: self.bytes,
            complete: self.complete,
            tombstones: self.tombstones,
            note: note.to_vec(),
        });
    }

    pub(crate) fn log_end(&self) -> Option<LogEnd> {
        self.end.filter(|_| self.is_numbered && !self.is_compacting)
    }

    /// The inventory and the note that were saved in an index. The state stream has yet to confirm its end.
    pub(crate) fn restore(index: Index) -> Option<(Self, Vec<u8>)> {
        let saved: Saved = index.restore()?;
        let inventory = Self {
            objects: ObjectTable::restore(&index, tables::OBJECTS, saved.objects),
            unread: ObjectTable::restore(&index, tables::UNREADABLE, saved.unread),
            unread_paths: saved.unread_paths,
            hidden: saved.hidden,
            end: Some(saved.end),
            is_numbered: true,
            compactions: saved.compactions,
            bytes: saved.bytes,
            complete: saved.complete,
            tombstones: saved.tombstones,
            ..Self::in_index(index)
        };
        Some((inventory, saved.note))
    }
}
