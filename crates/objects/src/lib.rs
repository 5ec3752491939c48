//! Replicates buckets. A bucket's catalog is the log of its puts and deletes, signed by its author.
//!
//! The [`publisher`] signs the catalog and serves the objects. The [`subscriber`] copies a catalog and has the
//! [`writer`] store each object. The [`forwarder`] serves that catalog and those objects to other subscribers, and the
//! [`reader`] fetches ranges on demand. [`transfer`] has the shared download and upload loops. [`fencing`] keeps a former
//! leader from writing. [`index`] keeps each catalog's tables on disk.
//!
//! `docs/design/glossary.md` defines the terms that these modules share, such as catalog, copy and origin.

pub mod blob_requests;
pub mod bucket;
pub mod catalog_reader;
pub mod context;
pub mod events;
pub mod failures;
mod fencing;
pub mod folder_root;
pub mod forwarder;
pub mod index;
pub mod integrity;
pub mod inventory_counts;
mod partial_readers;
pub mod publication;
pub mod publisher;
pub mod reader;
pub mod receipts;
mod shard_copies;
pub mod shards;
pub mod stamping;
pub mod state_monitor;
pub mod store;
pub mod subscriber;
pub mod subscription;
pub mod transfer;
pub mod validation;
pub mod writer;
