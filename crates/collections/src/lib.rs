//! Collections that every site can write, stored in JetStream.
//!
//! [`Collections`] runs one worker task for each [`Collection`]. The worker appends local writes to the collection's
//! delta stream, and folds that stream into an index of entity states and a KV bucket. Replicating the stream is the
//! caller's job; [`sync`] fetches what replication misses.

mod batch;
mod collection;
mod collections;
mod erasure;
mod error;
mod peers;
pub mod query;
mod request;
mod spec;
mod status;
pub mod store;
pub mod sync;
pub mod votes;
mod worker;

pub use batch::Batch;
pub use collection::{Change, Collection};
pub use collections::{CollectionStatus, Collections};
pub use erasure::Erasure;
pub use error::Error;
pub use query::{DeltaPage, DeltaQuery, EntityPage, Found, IdPage, ListQuery, ReadOptions};
pub use request::Written;
pub use spec::{Member, Spec};
pub use status::{Failure, History, Recovery, State};
