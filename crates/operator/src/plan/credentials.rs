//! What the daemon needs from the user's Secrets.
//!
//! The entries are copied to a Secret of the operator's. kubelet never refreshes an immutable Secret, even a recreated
//! one, and mounting another Secret would restart the pods.

use std::collections::BTreeMap;

use p2panda_core::SigningKey;
use rhio_config::{Role, Secret};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::Problem;
use crate::api::Configuration;

/// The entries of a Secret.
pub type SecretData = BTreeMap<String, Vec<u8>>;

/// The entry of `privateKeySecret` that holds the key.
pub const PRIVATE_KEY_ENTRY: &str = "secretKey";

const NATS_CREDS: &str = "nats.credentials.creds_file";
pub(super) const API_TOKEN: &str = "api.token_file";
pub(super) const API_CERT: &str = "api.tls.cert";
pub(super) const API_KEY: &str = "api.tls.key";

/// What a Secret is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `nats.credentialsSecret`
    NatsLogin,
    /// `nats.tlsSecret`
    NatsTls,
    /// `s3.credentialsSecret`
    S3Login,
    /// `s3.tlsSecret`
    S3Tls,
    /// `api.tokenSecret`
    ApiToken,
    /// `api.tlsSecret`
    ApiTls,
}

impl Purpose {
    /// Pairs of a Secret's entry and the key in `config.yaml` that takes its file. The first entry for a key wins.
    fn entries(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::NatsLogin => &[
                ("username", "nats.credentials.username_file"),
                ("password", "nats.credentials.password_file"),
                ("token", "nats.credentials.token_file"),
                ("nkey", "nats.credentials.nkey_file"),
                ("creds", NATS_CREDS),
            ],
            Self::NatsTls => &[("ca.crt", "nats.tls.ca"), ("tls.crt", "nats.tls.cert"), ("tls.key", "nats.tls.key")],
            Self::S3Login => &[
                ("access_key", "s3.credentials.access_key_file"),
                ("secret_key", "s3.credentials.secret_key_file"),
                ("session_token", "s3.credentials.session_token_file"),
                ("security_token", "s3.credentials.session_token_file"),
            ],
            Self::S3Tls => &[("ca.crt", "s3.ca")],
            Self::ApiToken => &[("token", API_TOKEN)],
            Self::ApiTls => &[("tls.crt", API_CERT), ("tls.key", API_KEY)],
        }
    }
}

/// The Secrets that a service names, besides the private key's.
pub fn references(service: &Configuration) -> Vec<(Purpose, &str)> {
    let s3 = service.s3.as_ref();
    let api = service.api.as_ref();
    let all = [
        (Purpose::NatsLogin, service.nats.credentials_secret.as_deref()),
        (Purpose::NatsTls, service.nats.tls_secret.as_deref()),
        (Purpose::S3Login, s3.and_then(|s3| s3.credentials_secret.as_deref())),
        (Purpose::S3Tls, s3.and_then(|s3| s3.tls_secret.as_deref())),
        (Purpose::ApiToken, api.and_then(|api| api.token_secret.as_deref())),
        (Purpose::ApiTls, api.and_then(|api| api.tls_secret.as_deref())),
    ];
    all.into_iter().filter_map(|(purpose, name)| Some((purpose, name.filter(|name| !name.is_empty())?))).collect()
}

/// File contents by their key in `config.yaml`. It has no `Debug`, so that it cannot be logged.
#[derive(Default)]
pub struct Credentials(BTreeMap<&'static str, Vec<u8>>);

impl Credentials {
    /// Adds the entries of the Secret `name`. Empty entries count as absent. Fails if it has none for that purpose, or
    /// one that the daemon could not parse.
    pub fn add(&mut self, purpose: Purpose, name: &str, secret: &SecretData) -> Result<(), Problem> {
        let get = |entry: &str| secret.get(entry).filter(|content| !content.trim_ascii().is_empty());
        let has_client_cert = purpose == Purpose::NatsTls && (get("tls.crt").is_some() || get("tls.key").is_some());
        if (purpose == Purpose::ApiTls || has_client_cert) && key_pair(secret).is_none() {
            let message =
                format!("Secret \"{name}\" needs a PEM certificate in tls.crt and its private key in tls.key");
            return Err(Problem::new("InvalidSecret", message));
        }
        let before = self.0.len();
        for &(entry, key) in purpose.entries() {
            if let Some(content) = get(entry) {
                self.insert(key, content).map_err(|why| invalid_entry(name, entry, why))?;
            }
        }
        // The original rhio connects anonymously with an empty NATS Secret.
        let is_anonymous = purpose == Purpose::NatsLogin && secret.values().all(Vec::is_empty);
        if self.0.len() > before || is_anonymous {
            return Ok(());
        }
        let expected: Vec<_> = purpose.entries().iter().map(|(entry, _)| *entry).collect();
        Err(Problem::new("InvalidSecret", format!("Secret \"{name}\" has none of the entries {}", expected.join(", "))))
    }

    /// Adds the file for a key in `extraConfig` from the Secret `name`, whose entry must be named like the key.
    pub fn add_from_secret(&mut self, key: &'static str, name: &str, secret: &SecretData) -> Result<(), Problem> {
        let content = secret.get(key).ok_or("is missing");
        content.and_then(|content| self.insert(key, content)).map_err(|why| invalid_entry(name, key, why))
    }

    /// Adds the file for a key in `extraConfig` from a volume. Fails if the daemon could not parse it.
    pub fn add_from_volume(&mut self, key: &'static str, content: &[u8]) -> Result<(), Problem> {
        self.insert(key, content).map_err(|why| Problem::new("InvalidVolume", format!("the file in {key} {why}")))
    }

    /// Adds an API token, unless `api.tokenSecret` has given one. It is derived from the private key, whose holder has
    /// the whole API anyway, so it is the same in every reconciliation and after a restore.
    pub fn ensure_api_token(&mut self, private_key: &[u8]) {
        let token = blake3::derive_key("rhio-operator API token v1", private_key.trim_ascii());
        self.0.entry(API_TOKEN).or_insert_with(|| hex::encode(token).into_bytes());
    }

    /// Checks the files that the daemon parses only after it has loaded its configuration.
    fn insert(&mut self, key: &'static str, content: &[u8]) -> Result<(), &'static str> {
        if is_ca_file(key) && !is_ca_bundle(content) {
            return Err("is not a bundle of valid PEM certificates");
        }
        if key == NATS_CREDS && !str::from_utf8(content).is_ok_and(is_nats_creds) {
            return Err("is not a credentials file with a user JWT and an nkey seed");
        }
        self.0.entry(key).or_insert_with(|| content.to_vec());
        Ok(())
    }

    /// Each file's key in `config.yaml`, which is also its name, and its content.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        self.0.iter().map(|(key, content)| (*key, content.as_slice()))
    }
}

fn invalid_entry(secret: &str, entry: &str, why: &str) -> Problem {
    Problem::new("InvalidSecret", format!("Secret \"{secret}\": the entry {entry} {why}"))
}

pub(super) fn is_ca_file(key: &str) -> bool {
    rhio_config::keys().any(|known| known.path == key && known.role() == Role::CaFile)
}

fn is_ca_bundle(pem: &[u8]) -> bool {
    let mut roots = RootCertStore::empty();
    let is_valid =
        CertificateDer::pem_slice_iter(pem).all(|it| it.is_ok_and(|certificate| roots.add(certificate).is_ok()));
    is_valid && !roots.is_empty()
}

fn is_nats_creds(text: &str) -> bool {
    let line_after = |fence: &str| {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.skip_while(|line| line.trim_matches('-').trim_end() != fence).nth(1)
    };
    line_after("BEGIN NATS USER JWT").is_some_and(|jwt| !jwt.starts_with('-'))
        && line_after("BEGIN USER NKEY SEED").is_some_and(|seed| nkeys::KeyPair::from_seed(seed).is_ok())
}

/// `None` while the Secret is half issued. The cause is dropped, because a PEM error can quote the key.
fn key_pair(secret: &SecretData) -> Option<CertifiedKey> {
    let chain = CertificateDer::pem_slice_iter(secret.get("tls.crt")?).collect::<Result<Vec<_>, _>>().ok()?;
    let key = PrivateKeyDer::from_pem_slice(secret.get("tls.key")?).ok()?;
    CertifiedKey::from_der(chain, key, &rhio_tls::provider()).ok()
}

/// The public key of the private key in the Secret `name`.
pub fn public_key(name: &str, secret: &SecretData) -> Result<String, Problem> {
    match secret.get(PRIVATE_KEY_ENTRY).and_then(|text| signing_key(text)) {
        Some(key) => Ok(key.verifying_key().to_hex()),
        None => Err(Problem::new(
            "InvalidSecret",
            format!("Secret \"{name}\" needs the entry {PRIVATE_KEY_ENTRY} with 64 hex digits"),
        )),
    }
}

/// The token that opens only the status of the node with this private key.
pub(super) fn status_token(private_key: &[u8]) -> Option<Secret> {
    signing_key(private_key).map(|key| rhio_key::status_token(&key))
}

fn signing_key(text: &[u8]) -> Option<SigningKey> {
    let mut key = [0; 32];
    hex::decode_to_slice(text.trim_ascii(), &mut key).ok()?;
    Some(SigningKey::from_bytes(&key))
}
