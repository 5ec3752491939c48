//! Reads and writes collections, and votes on data sets, through a node. Needs the cargo feature `datasets`.
//!
//! Transient failures are retried. Each single write carries an idempotency key, so a retry never applies it twice.
//! [`Collection::put_all`] needs none, because it is safe to repeat.
//!
//! ```no_run
//! # async fn example(token: &str) -> Result<(), rhio_client::collections::Error> {
//! use rhio_client::collections::{Client, Patch, Query};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct User {
//!     name: String,
//!     #[serde(default)]
//!     visits: u64,
//! }
//!
//! let users = Client::http("http://localhost:3000", Some(token))?.collection::<User>("users");
//! users.create(Some("ada"), &User { name: "Ada".into(), visits: 0 }).await?;
//! users.patch("ada", &Patch::new().add("visits", 1)).await?;
//!
//! let mut ada = users.get("ada").await?;
//! ada.properties.name = "Ada Lovelace".into();
//! users.put("ada", &ada.properties).if_match(&ada.version).await?;
//!
//! let mut all = users.list(Query::new());
//! while let Some(user) = all.next().await? {
//!     println!("{} {}", user.id, user.properties.visits);
//! }
//! # Ok(()) }
//! ```

mod batch;
mod client;
mod collection;
mod error;
mod model;
mod query;
mod votes;
mod write;

#[cfg(feature = "commands")]
pub(crate) use batch::{Batch, MAX_LINE_LEN};
pub use batch::{BatchError, BatchReport, ItemError};
pub use client::Client;
pub use collection::Collection;
pub use error::Error;
pub use model::{
    Candidate, CollectionInfo, Delta, DeltaOp, Entity, Erasure, Listed, Lossless, Op, Properties, Version,
};
pub use query::{Listing, Query};
pub use votes::{Vote, Votes};
pub use write::{Patch, Write};

pub use crate::datasets::Verdict;
