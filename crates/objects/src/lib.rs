//! Replicates buckets. A bucket's catalog is the log of its puts and deletes, signed by its author.
//!
//! The [`publisher`] signs the catalog and serves the objects. The [`subscriber`] copies a catalog and has the
//! [`writer`] store each object. The [`forwarder`] serves that catalog and those objects to other subscribers, and the
//! [`reader`] fetches ranges on demand. [`import`] stores local files, and blobs that messages reference. [`transfer`]
//! has the shared download and upload loops. [`fencing`] keeps a former leader from writing. [`verify`] compares a
//! destination with its catalog. The [`mover`] deletes originals that other nodes store, and [`restore`] brings back earlier
//! versions. [`index`] keeps each catalog's tables on disk.
//!
//! `docs/design/glossary.md` defines the terms that these modules share, such as catalog, copy and origin.

pub mod blob_requests;
pub mod bucket;
mod catalog_reader;
pub mod context;
pub mod drill;
mod events;
pub mod failures;
mod fencing;
pub mod folder_root;
pub mod forwarder;
pub mod import;
pub mod index;
mod integrity;
pub mod inventory_counts;
pub mod mover;
mod partial_readers;
pub mod publication;
pub mod publisher;
pub mod reader;
pub mod receipts;
pub mod restore;
mod shard_copies;
pub mod shards;
pub mod state_monitor;
pub mod store;
pub mod subscriber;
pub mod subscription;
pub mod transfer;
pub mod validation;
pub mod verify;
pub mod writer;
