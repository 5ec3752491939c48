//! One version of the configuration, and what it takes to get from one to the next. No IO.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use blake3::Hash;
use rhio_config::{Config, Credentials, Nats, S3, S3Endpoint};
use rhio_core::settings::router::Settings;

/// A configuration, with the hashes of the files that it names by path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    pub config: Config,
    creds_file: Option<Hash>,
    nats_tls_files: Vec<Option<Hash>>,
    s3_ca: Option<Hash>,
}

/// The latest valid revision.
#[derive(Clone, Debug)]
pub struct Update {
    pub revision: Revision,
    /// What caused the reload; `None` at startup.
    pub why: Option<&'static str>,
}

/// How the connection settings of a server differ between two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    None,
    /// Only the credentials differ, which the running client can replace.
    Credentials,
    /// The change needs a new client.
    Server,
}

impl Revision {
    pub fn new(config: Config, hash: impl Fn(&Path) -> Option<Hash>) -> Self {
        Self {
            creds_file: creds_file(&config.nats).and_then(|path| hash(path)),
            nats_tls_files: tls_files(&config.nats).map(|path| hash(path)).collect(),
            s3_ca: s3_ca(&config).and_then(|path| hash(path)),
            config,
        }
    }

    /// The files that a configuration names by path, and that a reload applies.
    pub fn files(config: &Config) -> impl Iterator<Item = &PathBuf> {
        creds_file(&config.nats).into_iter().chain(tls_files(&config.nats)).chain(s3_ca(config))
    }

    pub fn nats_change(&self, new: &Self) -> Change {
        let from = &self.config.nats;
        let to = &new.config.nats;
        if (Nats { credentials: to.credentials.clone(), ..from.clone() }) != *to {
            Change::Server
        } else if from != to || self.creds_file != new.creds_file || self.nats_tls_files != new.nats_tls_files {
            Change::Credentials
        } else {
            Change::None
        }
    }

    pub fn s3_change(&self, new: &Self) -> Change {
        let (from, to) = match (&self.config.s3, &new.config.s3) {
            (Some(from), Some(to)) if from.endpoint == to.endpoint => (from, to),
            (None, None) => return Change::None,
            _ => return Change::Server,
        };
        // Every setting belongs to the client unless it is listed here.
        let client = |s3: &S3| S3 { credentials: None, poll_interval: None, settle: None, events: None, ..s3.clone() };
        if matches!(to.endpoint, S3Endpoint::Folder(_)) {
            Change::None
        } else if client(from) != client(to) || self.s3_ca != new.s3_ca {
            Change::Server
        } else if from.credentials != to.credentials {
            Change::Credentials
        } else {
            Change::None
        }
    }

    /// Whether settings differ that are fixed for the life of a router.
    pub fn has_other_router_settings(&self, new: &Self) -> bool {
        let fixed = |config: &Config| {
            let settings = config.router_settings();
            let s3 = settings.s3.clone().map(|s3| S3 { credentials: None, ..s3 });
            // The network id changes only with the process.
            Settings { network_id: String::new(), s3, ..settings }
        };
        fixed(&self.config) != fixed(&new.config) || self.config.tracing != new.config.tracing
    }

    pub fn take_nats(&mut self, from: &Self) {
        self.config.nats = from.config.nats.clone();
        self.creds_file = from.creds_file;
        self.nats_tls_files = from.nats_tls_files.clone();
    }

    pub fn take_s3(&mut self, from: &Self) {
        self.config.s3 = from.config.s3.clone();
        self.s3_ca = from.s3_ca;
    }
}

/// The local streams that entries use.
pub fn streams(config: &Config) -> BTreeSet<String> {
    let published = config.publish.nats_subjects.iter().map(|entry| &entry.stream);
    published.chain(config.subscribe.nats_subjects.iter().map(|entry| &entry.stream)).cloned().collect()
}

/// The local buckets that entries use.
pub fn buckets(config: &Config) -> BTreeSet<String> {
    let published = config.publish.s3_buckets.iter().map(|entry| &entry.bucket);
    let subscribed = config.subscribe.s3_buckets.iter().filter_map(|entry| entry.local_bucket.as_ref());
    published.chain(subscribed).cloned().collect()
}

/// The local buckets that entries create.
pub fn created_buckets(config: &Config) -> BTreeSet<String> {
    let creating = config.subscribe.s3_buckets.iter().filter(|entry| entry.create);
    creating.filter_map(|entry| entry.local_bucket.clone()).collect()
}

fn creds_file(nats: &Nats) -> Option<&PathBuf> {
    match &nats.credentials {
        Some(Credentials::CredsFile(path)) => Some(path),
        _ => None,
    }
}

fn tls_files(nats: &Nats) -> impl Iterator<Item = &PathBuf> {
    nats.tls.iter().flat_map(|tls| tls.ca.iter().chain(tls.client.iter().flat_map(|own| [&own.cert, &own.key])))
}

fn s3_ca(config: &Config) -> Option<&PathBuf> {
    config.s3.as_ref()?.ca.as_ref()
}

#[cfg(test)]
mod tests {
    use rhio_config::{Access, S3Credentials, Secret, Tls};

    use super::*;

    /// A change to a configuration in which every file holds `content`.
    fn revision(content: &str, change: impl FnOnce(&mut Config)) -> Revision {
        let s3 = S3 { endpoint: S3Endpoint::Server("https://s3.test".into()), region: "r".into(), ..S3::default() };
        let mut config = Config { s3: Some(s3), ..Config::default() };
        change(&mut config);
        Revision::new(config, |_| Some(blake3::hash(content.as_bytes())))
    }

    fn between(old: &Revision, new: &Revision) -> (Change, Change, bool) {
        (old.nats_change(new), old.s3_change(new), old.has_other_router_settings(new))
    }

    fn of(change: impl FnOnce(&mut Config)) -> (Change, Change, bool) {
        between(&revision("", |_| {}), &revision("", change))
    }

    fn s3(config: &mut Config) -> &mut S3 {
        config.s3.as_mut().unwrap()
    }

    #[test]
    fn credentials_and_access_keep_the_router() {
        let keys = S3Credentials { access_key: "a".into(), secret_key: Secret::new("s"), session_token: None };
        let token = Credentials::Token(Secret::new("t"));
        assert_eq!(of(|config| config.nats.credentials = Some(token)), (Change::Credentials, Change::None, false));
        assert_eq!(of(|config| s3(config).credentials = Some(keys)), (Change::None, Change::Credentials, false));
        assert_eq!(of(|config| config.access = Access::Open), (Change::None, Change::None, false));
        assert_eq!(of(|config| config.network_id = "other".into()), (Change::None, Change::None, false));
    }

    #[test]
    fn other_settings_replace_only_the_client_that_they_are_about() {
        assert_eq!(of(|config| config.nats.endpoint[0].port = 1), (Change::Server, Change::None, false));
        assert_eq!(of(|config| config.s3 = None), (Change::None, Change::Server, true));
        assert_eq!(of(|config| s3(config).region = "other".into()), (Change::None, Change::Server, true));
        assert_eq!(
            of(|config| s3(config).poll_interval = Some(std::time::Duration::from_secs(9))),
            (Change::None, Change::None, true)
        );
        assert_eq!(of(|config| config.forwarding.enabled = false), (Change::None, Change::None, true));
    }

    #[test]
    fn the_content_of_a_named_file_is_part_of_the_revision() {
        let renewed = |name: fn(&mut Config)| between(&revision("old", name), &revision("new", name));
        let creds = renewed(|config| config.nats.credentials = Some(Credentials::CredsFile("creds".into())));
        let tls = renewed(|config| config.nats.tls = Some(Tls { ca: Some("ca".into()), client: None }));
        assert_eq!([creds, tls], [(Change::Credentials, Change::None, false); 2]);
        assert_eq!(renewed(|config| s3(config).ca = Some("ca".into())), (Change::None, Change::Server, false));
    }
}
