//! Replicates buckets. A bucket's catalog is the log of its puts and deletes, signed by its author.
//!
//! The [`publisher`] signs the catalog and serves the content. The [`subscriber`] copies a catalog and has the
//! [`writer`] store each object; the [`forwarder`] serves both to other subscribers. The [`reader`] fetches ranges on
//! demand. [`import`] stores local files, and blobs that messages reference. All of them move content with
//! [`transfer`]. [`fencing`] keeps a former leader from writing. [`verify`] compares a destination with its catalog.

pub mod blob_requests;
pub mod bucket;
pub mod catalog_reader;
pub mod context;
pub mod events;
pub mod failures;
pub mod fencing;
pub mod forwarder;
pub mod import;
pub mod integrity;
pub mod partial_readers;
pub mod publication;
pub mod publisher;
pub mod reader;
pub mod receipts;
pub mod shard_copies;
pub mod shards;
pub mod state_monitor;
pub mod store;
pub mod subscriber;
pub mod subscription;
pub mod transfer;
pub mod validation;
pub mod verify;
pub mod writer;
