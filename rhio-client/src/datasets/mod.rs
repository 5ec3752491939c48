//! Lists, reads and writes the objects that a node publishes or subscribes to. Needs the cargo feature `datasets`.
//!
//! An address is `NODE/BUCKET/KEY` or a hash. NODE is a peer's name, a public key, or `self`; BUCKET and KEY are the author's.
//!
//! ```no_run
//! # async fn example(token: &str) -> Result<(), rhio_client::datasets::Error> {
//! use rhio_client::datasets::{Client, Query};
//!
//! let client = Client::http("http://localhost:3000", Some(token))?;
//! let mut pages = client.pages(Query::new("berlin/scans/2026/"));
//! while let Some(page) = pages.next().await? {
//!     page.objects.iter().for_each(|object| println!("{:?} {}", object.key, object.size));
//! }
//!
//! let scan = client.stat("berlin/scans/2026/a.tiff").await?;
//! let header = client.read(&scan, 0..1024)?.bytes().await?;
//! client.download(&scan, "a.tiff", |progress| println!("{} of {}", progress.done, progress.size)).await?;
//!
//! let stored = client.upload_file("report.pdf", Some("out"), "2026/report.pdf", |_| {}).await?;
//! println!("{}", stored.hash);
//! # Ok(()) }
//! ```

pub(crate) mod address;
mod catalog;
mod client;
mod download;
mod error;
mod files;
mod folders;
mod http_transport;
mod read;
pub(crate) mod refresh;
pub(crate) mod retry;
mod transport;
mod upload;

pub use catalog::{Object, Page, Pages, Query, Verdict};
pub use client::Client;
pub use download::Downloaded;
#[cfg(feature = "commands")]
pub(crate) use download::place;
pub use error::Error;
pub use folders::{Event, Summary};
pub use http_transport::{HttpTransport, Trust, explain_tls_error};
pub use read::{Reader, Stat};
pub use transport::{Body, Sending, Transport};
pub use upload::Stored;
