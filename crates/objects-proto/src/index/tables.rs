//! The ids of an index's tables. An object table takes four consecutive ones.

use super::store::TableId;

/// One record: the state that was saved with the last commit.
pub const STATE: TableId = 0;
pub const OBJECTS: TableId = 1;
/// An author's unreadable objects.
pub const UNREADABLE: TableId = 5;
/// The keys that a partial replica does not store.
pub const UNSELECTED: TableId = 9;
/// Objects that the author has deleted and the destination keeps.
pub const KEPT: TableId = 13;
/// The slots with a change or a task.
pub const BUSY: TableId = 17;
pub const FOLDER_NAMES: TableId = 18;
pub const KEPT_NAMES: TableId = 19;

/// This table and all later ones are cleared when an index is restored.
pub const FIRST_SCRATCH: TableId = 64;
/// The objects in an author's bucket that came from a peer.
pub const FOREIGN: TableId = FIRST_SCRATCH;
/// The first of those that are given to sets and tables which outgrow memory.
pub const FIRST_SPILLED: TableId = 128;
