//! How an object is written to a destination bucket, and what happens to one that is there already.

mod capabilities;
mod existing;
mod precondition;
mod recheck;
mod side_file;

pub use capabilities::{BucketCapabilities, Observations, WriteAttempts, WriteStrategy};
pub use existing::{Check, Evidence, Existing, Origin, PutAction, Verification, is_folder_marker};
pub use precondition::{Enforcement, Precondition};
pub use recheck::{Damage, Expected, KeyId, Mutation, RECHECK_WINDOW_MS, Recheck, Rechecks, Suspects};
pub use side_file::SideFile;
