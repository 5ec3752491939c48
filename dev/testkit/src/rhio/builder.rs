//! Builder for a rhio under test.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use p2panda_core::SigningKey;
use tempfile::TempDir;

use super::event::LogEvent;
use super::log::LogFile;
use super::{
    Node, Publish, PublishBucket, Rhio, RhioConfig, S3Section, Subscribe, SubscribeBucket, built_rhio, find_rhio,
};
use crate::nats::NatsServer;
use crate::ports::PortLease;
use crate::wan::Site;

/// Sets the log level of every rhio whose test sets none, for debugging.
const LOG_LEVEL: &str = "RHIO_TEST_LOG_LEVEL";
/// Keeps peer traffic on loopback. A variable also applies where a test writes the whole configuration file.
const BIND_ADDRESS: &str = "RHIO_BIND_ADDRESS";
/// The log message that signals readiness.
const READY_LOG: &str = "rhio is running";

/// Builds a [`Rhio`]. Its keys and ports are known once it is built, before it starts.
#[derive(Debug)]
pub struct RhioBuilder {
    name: String,
    binary: Option<PathBuf>,
    debug_binary: Option<PathBuf>,
    key: SigningKey,
    config: RhioConfig,
    text: Option<String>,
    is_api_open: bool,
    env: BTreeMap<String, String>,
    arguments: Vec<String>,
    ready_log: String,
    allowed: Vec<LogEvent<'static>>,
    site: Option<Site>,
}

impl RhioBuilder {
    pub(super) fn new(name: &str) -> Self {
        let config = RhioConfig {
            network_id: format!("testkit-{}", std::process::id()),
            // Most tests have several peers, and are not about who may read.
            access: Some("known".into()),
            log_format: "json".into(),
            log_level: std::env::var(LOG_LEVEL).ok(),
            nats_endpoint: "127.0.0.1:4222".into(),
            ..RhioConfig::default()
        };
        Self {
            name: name.into(),
            binary: None,
            debug_binary: built_rhio().ok(),
            key: SigningKey::generate(),
            config,
            text: None,
            is_api_open: true,
            env: BTreeMap::from([(BIND_ADDRESS.into(), "127.0.0.1".into())]),
            arguments: Vec::new(),
            ready_log: READY_LOG.into(),
            // Any restart of a server can cause it, and the request has succeeded.
            allowed: vec!["s3_request_retried".into()],
            site: None,
        }
    }

    pub(super) fn copy_of(rhio: &Rhio, name: &str) -> Self {
        Self {
            name: name.into(),
            binary: Some(rhio.binary.clone()),
            debug_binary: rhio.debug_binary.clone(),
            key: rhio.key.clone(),
            config: RhioConfig { blobs_dir: None, ..rhio.config.clone() },
            text: None,
            is_api_open: rhio.is_api_open,
            env: rhio.env.clone(),
            arguments: rhio.arguments.clone(),
            ready_log: rhio.ready_log.clone(),
            allowed: rhio.allowed.clone(),
            site: rhio.site.clone(),
        }
    }

    /// Runs this executable instead of [`find_rhio`]'s. Its API has that program's default: see [`open_api`](Self::open_api).
    pub fn binary(mut self, path: impl AsRef<Path>) -> Self {
        self.binary = Some(path.as_ref().to_path_buf());
        self.debug_binary = None;
        self.is_api_open = false;
        self
    }

    /// Opens the API of a [`binary`](Self::binary).
    pub fn open_api(mut self) -> Self {
        self.is_api_open = true;
        self
    }

    /// Derives the private key from a seed. The default is a random key.
    pub fn seed(mut self, seed: u64) -> Self {
        let mut bytes = [0x5a; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        self.key = SigningKey::from_bytes(&bytes);
        self
    }

    /// A given private key.
    pub fn signing_key(mut self, key: SigningKey) -> Self {
        self.key = key;
        self
    }

    /// Uses this NATS server and its credentials.
    pub fn nats(mut self, server: &NatsServer) -> Self {
        self.config.nats(server);
        self
    }

    /// Runs at a site of the emulated internet.
    pub fn at(mut self, site: &Site) -> Self {
        self.env.remove(BIND_ADDRESS);
        self.site = Some(site.clone());
        self
    }

    /// Changes the configuration in any other way.
    pub fn configure(mut self, change: impl FnOnce(&mut RhioConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Uses this text as `config.yaml` instead of what the other methods put together.
    pub fn config_yaml(mut self, text: &str) -> Self {
        self.text = Some(text.into());
        self
    }

    /// Adds a peer to `nodes`.
    pub fn node(mut self, node: Node) -> Self {
        self.config.nodes.push(node);
        self
    }

    /// Publishes a subject of a local stream.
    pub fn publish(mut self, subject: &str, stream: &str) -> Self {
        self.config.publish.push(Publish { subject: subject.into(), stream: stream.into(), allow: None });
        self
    }

    /// Subscribes to an author's subject, into a local stream.
    pub fn subscribe(mut self, subject: &str, stream: &str, public_key: &str) -> Self {
        self.config.subscribe.push(Subscribe::new(subject, stream, public_key));
        self
    }

    /// Sets the `s3` section.
    pub fn s3(mut self, s3: S3Section) -> Self {
        self.config.s3 = Some(s3);
        self
    }

    /// Publishes a bucket.
    pub fn publish_bucket(mut self, bucket: &str) -> Self {
        self.config.publish_buckets.push(PublishBucket { bucket: bucket.into(), allow: None });
        self
    }

    /// Subscribes to an author's bucket, into a local one.
    pub fn subscribe_bucket(mut self, remote_bucket: &str, local_bucket: &str, public_key: &str) -> Self {
        self.config.subscribe_buckets.push(SubscribeBucket {
            remote_bucket: remote_bucket.into(),
            local_bucket: local_bucket.into(),
            public_key: public_key.into(),
            deletes: None,
        });
        self
    }

    /// Sets an environment variable. Those of the test process that begin with `RHIO_` are not passed on.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.insert(name.into(), value.into());
        self
    }

    /// Appends a command line argument.
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// The log text that [`Rhio::start`] waits for.
    pub fn ready_log(mut self, words: &str) -> Self {
        self.ready_log = words.into();
        self
    }

    /// Warnings and errors that contain this text are expected.
    pub fn allow_text(mut self, text: &'static str) -> Self {
        self.allowed.push(LogEvent::containing(text));
        self
    }

    /// Allows every warning and error, for benchmarks, the demo and released versions that log no codes.
    pub fn allow_any_log(self) -> Self {
        // Every line contains the empty string.
        self.allow_text("")
    }

    /// Gives it a port and a folder, and writes its key. It does not run yet.
    pub fn build(self) -> Rhio {
        self.try_build().unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// Fallible variant: returns the error instead of panicking.
    pub fn try_build(mut self) -> anyhow::Result<Rhio> {
        let binary = self.binary.map_or_else(find_rhio, Ok)?;
        let folder =
            TempDir::with_prefix(format!("rhio-{}-", self.name)).context("cannot create a temporary folder")?;
        let port = PortLease::take();
        self.config.bind_port = port.port();
        // One lease covers both the UDP and the TCP port.
        self.config.http_bind_port = port.port();
        if self.config.s3.is_some() && self.config.blobs_dir.is_none() {
            self.config.blobs_dir = Some(folder.path().join("blobs").display().to_string());
        }
        let rhio = Rhio {
            name: self.name,
            binary,
            debug_binary: self.debug_binary,
            log: LogFile::new(folder.path()),
            folder,
            key: self.key,
            port,
            config: self.config,
            text: self.text,
            is_api_open: self.is_api_open,
            env: self.env,
            arguments: self.arguments,
            ready_log: self.ready_log,
            site: self.site,
            process: None,
            unexpected_exits: Vec::new(),
            started_at: 0,
            allowed: self.allowed,
        };
        let key_file = rhio.key_path();
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&key_file)
            .and_then(|mut file| writeln!(file, "{}", rhio.key.to_hex()))
            .with_context(|| format!("cannot write {}", key_file.display()))?;
        rhio.write_config();
        Ok(rhio)
    }

    /// Builds and starts it.
    pub async fn start(self) -> Rhio {
        let mut rhio = self.build();
        rhio.start().await;
        rhio
    }
}
