//! The node's private key, from the source that the configuration selects: a file, or the variable `PRIVATE_KEY`.

use std::fmt;
use std::path::{Path, PathBuf};

use p2panda_core::SigningKey;
use rhio_config::{Config, DEFAULT_PRIVATE_KEY_PATH, KeyVariable, ORIGINAL_KEY_FILE, PRIVATE_KEY, Secret};
use rhio_core::id::PublicKey;
use rhio_key::{Identity, IdentityError};
use thiserror::Error;

/// Why there is no key. Never shows one.
#[derive(Debug, Error)]
pub enum KeyError {
    #[error(transparent)]
    File(#[from] IdentityError),
    /// The variable applies and is malformed.
    #[error("{PRIVATE_KEY} contains no private key: expected 64 hex digits; correct or unset the variable")]
    Malformed,
    /// A new key file would take precedence over the variable.
    #[error(
        "refusing to generate {}: it would replace the node's key in {PRIVATE_KEY}; unset the variable, or choose another path",
        .0.display()
    )]
    WouldReplace(PathBuf),
    /// A new key file would give the node a second identity.
    #[error(
        "no private key file at {} in the working directory, but {} exists beside the configuration; relative paths refer to \
         the working directory, so run rhio from the configuration's folder or make private_key_path absolute",
        .path.display(),
        .beside.display()
    )]
    BesideConfig { path: PathBuf, beside: PathBuf },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    File(PathBuf),
    Variable,
}

impl Source {
    pub fn of(config: &Config) -> Self {
        match config.key_variable {
            KeyVariable::Applies(_) => Self::Variable,
            KeyVariable::Unset | KeyVariable::Ignored(_) => Self::File(config.private_key_path.clone()),
        }
    }

    /// The value of `private_key_source` in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::File(_) => "file",
            Self::Variable => PRIVATE_KEY,
        }
    }

    /// The value of `private_key_path` in JSON.
    pub fn path(&self) -> Option<String> {
        (*self != Self::Variable).then(|| self.to_string())
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Variable => f.write_str(PRIVATE_KEY),
        }
    }
}

/// A private key with its source. It is not `Debug`, so that the key cannot be logged.
pub struct NodeKey {
    pub key: SigningKey,
    pub source: Source,
    /// Whether its file was just written.
    pub generated: bool,
    /// A warning that others can read its file.
    pub permissions: Option<String>,
    /// A warning for each ignored source that has another key.
    pub ignored: Vec<String>,
}

impl NodeKey {
    pub fn public_key(&self) -> PublicKey {
        self.key.verifying_key().into()
    }

    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.permissions.iter().chain(&self.ignored)
    }
}

impl From<Identity> for NodeKey {
    fn from(identity: Identity) -> Self {
        let key = identity.signing_key().clone();
        let generated = identity.generated;
        Self { key, source: Source::File(identity.path), generated, permissions: identity.warning, ignored: Vec::new() }
    }
}

pub fn load(config: &Config) -> Result<NodeKey, KeyError> {
    open(config, rhio_key::load)
}

/// Reads the node's key, or generates its file if there is no key.
pub fn load_or_generate(config: &Config) -> Result<NodeKey, KeyError> {
    open(config, rhio_key::load_or_generate)
}

/// Generates the key file of a node that has no key.
pub fn generate(config: &Config) -> Result<NodeKey, KeyError> {
    match Source::of(config) {
        Source::Variable => Err(KeyError::WouldReplace(config.private_key_path.clone())),
        Source::File(_) => open(config, rhio_key::generate),
    }
}

fn open(config: &Config, open_file: fn(&Path) -> Result<Identity, IdentityError>) -> Result<NodeKey, KeyError> {
    if let KeyVariable::Applies(text) = &config.key_variable {
        let key = parse(text).ok_or(KeyError::Malformed)?;
        return Ok(NodeKey { key, source: Source::Variable, generated: false, permissions: None, ignored: Vec::new() });
    }
    if let Some(beside) = config.key_beside_config.clone()
        && config.private_key_path.try_exists().is_ok_and(|exists| !exists)
    {
        return Err(KeyError::BesideConfig { path: config.private_key_path.clone(), beside });
    }
    let used = NodeKey::from(open_file(&config.private_key_path)?);
    Ok(NodeKey { ignored: ignored(config, &used), ..used })
}

fn parse(text: &Secret) -> Option<SigningKey> {
    let mut bytes = [0; 32];
    hex::decode_to_slice(text.expose().trim(), &mut bytes).ok()?;
    Some(SigningKey::from_bytes(&bytes))
}

fn ignored(config: &Config, used: &NodeKey) -> Vec<String> {
    let mut others = Vec::new();
    if let KeyVariable::Ignored(text) = &config.key_variable {
        others.push((PRIVATE_KEY.to_owned(), parse(text).map(|key| PublicKey::from(key.verifying_key()))));
    }
    // Reading a pipe would block.
    let original = Path::new(ORIGINAL_KEY_FILE);
    let has_original = config.private_key_path == Path::new(DEFAULT_PRIVATE_KEY_PATH) && original.is_file();
    for path in has_original.then_some(original).into_iter().chain(config.key_beside_config.as_deref()) {
        let identity = rhio_key::load(path).ok();
        others.extend(identity.map(|identity| (path.display().to_string(), Some(identity.public_key()))));
    }
    let warning = |(name, key): (String, Option<PublicKey>)| {
        let content = key.map_or_else(|| "no valid key".to_owned(), |key| format!("another identity, {key}"));
        format!("{name} is ignored, because {} takes precedence; it holds {content}", used.source)
    };
    others.into_iter().filter(|(_, key)| *key != Some(used.public_key())).map(warning).collect()
}
