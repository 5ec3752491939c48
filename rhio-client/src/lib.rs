//! Signs an app's messages with a key of its own, publishes them to NATS, and verifies them.
//!
//! The payload is sent unchanged, so any other NATS client can read it. `docs/reference/signed-messages.md` describes what
//! the signature proves. The module `datasets` lists, reads and writes objects through a node, and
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
//! // `address` is that of NATS, and `state` a folder that stores the key's signing state.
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
#![warn(missing_docs)]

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
mod received;
mod resume;
mod subscription;

use std::path::Path;

pub use import::{ImportError, Progress, import, import_with_token, watch_import};
pub use inspection::{InspectError, Inspection};
pub use message::{BLOB, Message, Unsendable};
pub use publisher::{PublishError, Publisher, Receipt};
pub use received::{Received, Report, Verdict};
pub use resume::LookError;
pub use rhio_core::id::{BlobHash, OpHash, PublicKey};
pub use rhio_core::settings::nats::{ClientCert, Credentials, Nats, Tls};
pub use rhio_core::signed::{Flaw, Invalid, MappingError, Place, Proof, SubjectMapping};
pub use rhio_key::memory::MemoryError;
pub use rhio_key::{Identity, IdentityError};
pub use rhio_nats::connection::raw::exchange::AskError;
pub use rhio_nats::sender::Kept;
pub use subscription::{Event, Subscription};

/// Loads the private key from a file of 64 hex digits. Generates the file if it does not exist.
///
/// # Errors
/// If the file cannot be read or written, or does not contain a key.
pub fn key(path: impl AsRef<Path>) -> Result<Identity, IdentityError> {
    rhio_key::load_or_generate(path.as_ref())
}

/// Parses NATS connection settings from comma-separated addresses. Each is `host`, `host:port`, `nats://…`, `tls://…`,
/// `ws://…` or `wss://…`, optionally with `user:password@` or `token@` before the host. For other credentials and for
/// TLS, set the fields of the result.
///
/// # Errors
/// Describes the invalid address, without showing a secret.
pub fn nats(addresses: &str) -> Result<Nats, String> {
    let mut settings = Nats { endpoint: Vec::new(), ..Nats::default() };
    for address in addresses.split(',') {
        let (endpoint, credentials) = rhio_core::settings::address::parse(address.trim())?;
        settings.endpoint.push(endpoint);
        settings.credentials = settings.credentials.or(credentials);
    }
    Ok(settings)
}
