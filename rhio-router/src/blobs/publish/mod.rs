//! The author of a bucket's catalog.
//!
//! [`publishing`] compares listings of the bucket ([`listings`]) with its catalog, has what is new looked at by
//! [`looking`] (as many at once as [`lanes`] lets) and read and hashed by [`importing`], and appends what changed to
//! the catalog in the state stream ([`epochs`]). [`fresh`] keeps what was just read until it is sent, [`sums`] doubts
//! what does not fit its name, [`unserved`] has what the bucket does not give any more. [`notifications`] hears what
//! the S3 server itself tells of changes. [`bucket_watch`] tells subscribers of the catalog, [`entries`] gives it to
//! them, and [`blob_session`] content. [`chartering`] says what others may do with both. [`file_import`] puts files
//! into the bucket. [`review`] finds changes that no listing shows. [`ownership`] keeps what was fetched out of the
//! catalog.

pub mod blob_session;
pub mod bucket_watch;
pub mod chartering;
pub mod entries;
mod epochs;
pub mod file_import;
pub mod fresh;
pub mod importing;
mod lanes;
mod listings;
mod looking;
pub mod notifications;
mod ownership;
pub mod publication;
pub mod publishing;
mod review;
pub mod sums;
mod unserved;
