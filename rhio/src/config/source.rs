//! Where a configuration comes from.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::env::{overlay_environment, overlay_options};
use super::error::{ConfigError, Problem};
use super::given::{Environment, Overrides};
use super::reader::Notes;
use super::tree::{self, Node, Origin, Value};
use super::{Config, decode};

/// Name of the file, where no path is given.
const FILE_NAME: &str = "config.yaml";

/// Largest file that is read, in bytes.
const MAX_FILE: u64 = 8 << 20;

/// A configuration without errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// The file that they come from, when there is one: what to watch for changes.
    pub file: Option<PathBuf>,
    /// The BLAKE3 hash of what that file held: another one is a change.
    pub digest: Option<blake3::Hash>,
    /// What is odd but harmless, one line each, for the log.
    pub warnings: Vec<String>,
}

/// Reads the configuration, looking for the file in the working directory and in the user's configuration folder.
///
/// # Errors
/// Everything that is wrong with it.
pub fn load(overrides: &Overrides, environment: &Environment) -> Result<Loaded, ConfigError> {
    load_from(overrides, environment, Path::new(""))
}

/// Like [`load`], with another folder in place of the working directory.
///
/// # Errors
/// Everything that is wrong with the configuration.
pub fn load_from(overrides: &Overrides, environment: &Environment, folder: &Path) -> Result<Loaded, ConfigError> {
    let file = match &overrides.config {
        Some(path) => Some(folder.join(path)),
        None => find(environment, folder),
    };
    let home = environment.get("HOME").map(PathBuf::from);
    let notes = Notes { file: file.clone(), home, ..Notes::default() };
    let (mut root, digest) = match &file {
        Some(path) => {
            let (root, digest) = read(path).map_err(|problem| ConfigError::new(vec![problem]))?;
            (root, Some(digest))
        }
        None => (Node { origin: Origin::File(1), value: Value::Null }, None),
    };
    overlay_environment(&notes, &mut root, environment);
    overlay_options(&mut root, overrides);
    let config = decode::config(&notes, &root);
    let problems = notes.problems.into_inner().into_vec();
    if problems.is_empty() {
        let warnings = notes.warnings.into_inner().into_vec().iter().map(ToString::to_string).collect();
        Ok(Loaded { config, file, digest, warnings })
    } else {
        Err(ConfigError::new(problems))
    }
}

fn find(environment: &Environment, folder: &Path) -> Option<PathBuf> {
    let absolute = |name: &str| environment.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
    // The XDG specification: a path that is not absolute is to be ignored.
    let config_home = absolute("XDG_CONFIG_HOME").or_else(|| absolute("HOME").map(|home| home.join(".config")));
    let places = [Some(folder.join(FILE_NAME)), config_home.map(|home| home.join("rhio").join(FILE_NAME))];
    places.into_iter().flatten().find(|path| path.exists())
}

/// The content of a configuration file; of one that is too large, only enough to tell that it is.
///
/// # Errors
/// When it cannot be read.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_FILE + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// What the file says, and the hash of its text.
fn read(path: &Path) -> Result<(Node, blake3::Hash), Problem> {
    let failed = |error: &dyn std::error::Error| Problem::about_file(path, format!("cannot be read: {error}"));
    let bytes = read_file(path).map_err(|error| failed(&error))?;
    if bytes.len() as u64 > MAX_FILE {
        return Err(Problem::about_file(path, format!("is larger than {MAX_FILE} bytes, expected a configuration")));
    }
    let text = String::from_utf8(bytes).map_err(|error| failed(&error))?;
    let root = tree::parse(&text, Origin::File)
        .map_err(|error| Problem::new(Some(&path.to_path_buf()), &Origin::File(error.line), "", error.message))?;
    Ok((root, blake3::hash(text.as_bytes())))
}
