//! Declares, loads and validates rhio's configuration.
//!
//! Precedence is option, environment variable, file, default. Every value is checked before anything starts, and an error
//! names file, line and key.
//!
//! Each key is declared once, below `sections/`, with its path, type, default and description. Decoding, environment variables
//! and error hints use that declaration, and `tests/config/reference` generates the reference page and the schemas from it.

#![warn(missing_docs)]

mod effective;
mod empty;
mod env;
mod error;
mod given;
mod key;
mod key_info;
mod logging;
mod mistakes;
mod names;
mod original;
mod proxy;
mod reader;
mod salvage;
mod schedule;
mod secrets;
mod sections;
mod source;
mod tree;
mod types;
mod units;
mod values;

pub use effective::{Setting, SettingSource, effective};
pub use error::{ConfigError, Problem};
pub use given::{Environment, Files, Overrides, PRIVATE_KEY, environment};
pub use key_info::{KeyInfo, KeyKind, Role, Syntax, WhenEmpty};
pub use logging::{LogFilter, LogFilterError, LogFormat};
pub use original::{DEFAULT_PRIVATE_KEY_PATH, KeyVariable, ORIGINAL_KEY_FILE, default_key_file};
pub use proxy::Proxy;
pub use rhio_core::secret::Secret;
pub use rhio_core::settings::nats::{
    ClientCert, Credentials, DEFAULT_STATE_STREAM, Endpoint, Nats, State, Storage, Tls,
};
pub use rhio_core::settings::net::{Compression, DEFAULT_BIND_PORT, NodeEndpoint};
pub use rhio_core::settings::patterns;
pub use rhio_core::settings::router::{
    DEFAULT_S3_REGION, Deletes, Fetch, Forwarding, Import, KeyFilter, KeyPatterns, Node, OnMissingMessage, PeerRef,
    Publish, PublishBucket, PublishStreams, PublishSubject, S3, S3Credentials, S3Endpoint, Selector, Start, Subscribe,
    SubscribeBucket, SubscribeStreams, SubscribeSubject, WriteOptions,
};
pub use rhio_core::settings::traces::Sample;
pub use rhio_core::signed::Signatures;
pub use rhio_core::sources::redirect::DEFAULT_MAX_DIRECT;
pub use salvage::{Salvaged, salvage};
pub use schedule::{RateInEffect, RateSchedule};
pub use sections::api::read_api_token;
pub use sections::collections::{Collection, MAX_MEMBERS, Validation};
pub use sections::network::Network;
pub use sections::relay::Relay;
pub use sections::root::{Access, Config, DEFAULT_BLOBS_DIR, DEFAULT_NETWORK_ID, HealthFormat};
pub use sections::s3_gateway::{GatewayBucket, S3Gateway};
pub use sections::tracing::Tracing;
pub use sections::{CHAPTERS, TlsFiles, keys};
pub use source::{FILE_NAME, Loaded, find, load, load_detached, load_from, load_text, read_file, validate};
pub use units::parse_rate;
pub use values::parse_node_endpoint;
