//! Signs an app's messages with a key of its own, publishes them to NATS, and verifies them.
//!
//! The payload stays what the app sends, so that every other NATS client reads it as before. What the signature proves, and
//! to whom, is in `docs/reference/signed-messages.md`. The module `datasets` lists, reads and writes objects through a node, and
//! `collections` does the same for shared records and votes.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use rhio_client::{Event, Message, Publisher, Subscription, key, nats};
//! # let server = testkit::NatsServer::start(Default::default()).await;
//! # let (address, folder) = (server.address(), tempfile::tempdir()?);
//! # let (key_file, state) = (folder.path().join("key.txt"), folder.path().join("state"));
//!
//! // `address` is that of NATS, `state` a folder that remembers how far the key has signed.
//! let mut messages = Subscription::open(nats(&address)?, "energy.>").await?;
//!
//! let key = key(key_file)?;
//! let publisher = Publisher::connect(nats(&address)?, &key, Some(state)).await?;
//! publisher.publish(Message::new("energy.5", "42 kWh")).await?;
//!
//! let Event::Message(message) = messages.next().await? else { panic!("the connection was lost") };
//! assert_eq!(message.verdict.signer(), Some(key.public_key()));
//! assert_eq!(message.payload, "42 kWh");
//! # Ok(()) }
//! ```

#![forbid(unsafe_code)]

#[cfg(feature = "datasets")]
pub mod collections;
#[cfg(feature = "commands")]
#[doc(hidden)]
pub mod commands;
#[cfg(feature = "datasets")]
pub mod datasets;
mod import;
mod inspection;
mod message;
mod publisher;
mod reading;
mod received;
mod resume;
mod subscription;

use std::path::Path;

pub use import::{ImportError, Progress, import, watch_import};
pub use inspection::Inspection;
pub use message::{BLOB, Message, Unsendable};
pub use publisher::{PublishError, Publisher, Receipt};
pub use reading::InspectError;
pub use received::{Received, Report, Verdict};
pub use resume::LookError;
pub use rhio_core::id::{BlobHash, OpHash, PublicKey};
pub use rhio_core::messages::signed::{Flaw, Invalid, MappingError, Place, Proof, SubjectMapping};
pub use rhio_core::settings::nats::{ClientCert, Credentials, Nats, Tls};
pub use rhio_key::memory::MemoryError;
pub use rhio_key::{Identity, IdentityError};
pub use rhio_nats::raw::exchange::AskError;
pub use rhio_nats::sender::Kept;
pub use subscription::{Event, Subscription};

/// The private key in a file of 64 hex digits; a new one where there is no file.
///
/// # Errors
/// When the file can't be read or written, or holds no key.
pub fn key(path: impl AsRef<Path>) -> Result<Identity, IdentityError> {
    rhio_key::load_or_generate(path.as_ref())
}

/// How to reach NATS: one address, or several with commas between them, each `host`, `host:port`, `nats://…`, `tls://…`,
/// `ws://…` or `wss://…`, with `user:password@` or `token@` in front of the host if need be. For other logins and for TLS, set
/// the fields.
///
/// # Errors
/// Says what is wrong with an address, without showing a secret.
pub fn nats(addresses: &str) -> Result<Nats, String> {
    let mut settings = Nats { endpoint: Vec::new(), ..Nats::default() };
    for address in addresses.split(',') {
        let (endpoint, credentials) = rhio_core::settings::address::parse(address.trim())?;
        settings.endpoint.push(endpoint);
        settings.credentials = settings.credentials.or(credentials);
    }
    Ok(settings)
}
