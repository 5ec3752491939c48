//! How an object is written to a destination bucket, and what happens to one that is there already.

mod capabilities;
mod existing;
mod precondition;
mod recheck;
mod side_file;

pub use capabilities::{BucketCapabilities, WriteAttempts, WriteObservations, WriteStrategy};
pub use existing::{
    DestinationObject, ObjectCheck, ObjectCheckResults, ObjectOrigin, PutAction, Verification, is_folder_marker,
};
pub use precondition::{Enforcement, Precondition};
pub use recheck::{
    ExpectedEntry, KeyId, LateWriteDamage, Mutation, RECHECK_WINDOW_MS, Recheck, RecheckSchedule, Rechecks, Search,
    Suspects,
};
pub use side_file::SideFile;
