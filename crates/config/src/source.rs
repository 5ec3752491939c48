//! Where a configuration comes from.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rhio_key::encoding;

use super::env::{overlay_environment, overlay_options, report_empty_variables};
use super::error::{ConfigError, Problem};
use super::given::{Environment, Files, Overrides};
use super::reader::{Notes, Table};
use super::sections::root::Config;
use super::tree::{self, Origin};
use super::{empty, original, sections};

/// Name of the file, where no path is given.
pub const FILE_NAME: &str = "config.yaml";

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
    /// Every file that a secret was read from: a change to one is a change to the configuration.
    pub secret_files: Vec<PathBuf>,
    /// What is odd but harmless, one line each, for the log.
    pub warnings: Vec<String>,
}

/// Reads the configuration, looking for the file in the working directory and in the XDG configuration folders.
pub fn load(overrides: &Overrides, environment: &Environment) -> Result<Loaded, ConfigError> {
    load_from(overrides, environment, Path::new(""))
}

/// Like [`load`], with another folder in place of the working directory.
pub fn load_from(overrides: &Overrides, environment: &Environment, folder: &Path) -> Result<Loaded, ConfigError> {
    let file = find(overrides, environment, folder);
    let (text, digest) = read_optional(file.as_deref())?;
    Ok(Loaded { digest, ..load_text(&text, file, overrides, environment, folder)? })
}

/// The file that [`load_from`] reads.
pub fn find(overrides: &Overrides, environment: &Environment, folder: &Path) -> Option<PathBuf> {
    match &overrides.config {
        Some(path) => Some(folder.join(path)),
        None => places(environment, folder).find(|path| path.exists()),
    }
}

/// The text and its hash. Without a file, the text is empty.
pub(super) fn read_optional(file: Option<&Path>) -> Result<(String, Option<blake3::Hash>), ConfigError> {
    let (text, digest) = file.map(read).transpose().map_err(|problem| ConfigError::new(vec![problem]))?.unzip();
    Ok((text.unwrap_or_default(), digest))
}

/// Validates a configuration's text on its own, without options or environment variables.
pub fn validate(text: &str) -> Result<(), ConfigError> {
    load_text(text, None, &Overrides::default(), &Environment::new(), Path::new("")).map(drop)
}

/// Loads a configuration that is meant for another machine, and reads no file. A secret file that is not in `files` counts
/// as valid, and its secret is missing from the result.
pub fn load_detached(text: &str, files: Files) -> Result<Config, ConfigError> {
    let notes = Notes { keys: sections::keys().collect(), files: Some(files), ..Notes::default() };
    let mut root = parse(None, text)?;
    empty::resolve(&notes, &mut root);
    let config = Table::root(&notes, &root).map(sections::root::decode).unwrap_or_default();
    let problems = notes.problems.into_inner().into_vec();
    if problems.is_empty() { Ok(config) } else { Err(ConfigError::new(problems)) }
}

/// Loads a text as if `file` held it.
pub fn load_text(
    text: &str,
    file: Option<PathBuf>,
    overrides: &Overrides,
    environment: &Environment,
    folder: &Path,
) -> Result<Loaded, ConfigError> {
    let mut root = parse(file.as_ref(), text)?;
    let notes = notes(file, overrides, environment, folder);
    let config = decode(&notes, &mut root, overrides, environment);
    finish(config, notes, text, environment)
}

pub(super) fn notes(file: Option<PathBuf>, overrides: &Overrides, environment: &Environment, folder: &Path) -> Notes {
    Notes {
        keys: sections::keys().collect(),
        default_key_file: Some(original::default_key_file(
            overrides.service_dir.as_deref().unwrap_or(folder),
            environment,
        )),
        file,
        home: environment.get("HOME").map(PathBuf::from),
        aws_region: aws_region(environment).map(|(_, region)| region.to_owned()),
        folder: folder.to_owned(),
        service_dir: overrides.service_dir.clone(),
        ..Notes::default()
    }
}

/// The variable that sets the default of `s3.region`, and its value.
pub(super) fn aws_region(environment: &Environment) -> Option<(&'static str, &str)> {
    let variable = |name: &'static str| Some((name, environment.get(name)?.trim()));
    ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().filter_map(variable).find(|(_, region)| !region.is_empty())
}

/// Lays the variables and options over `root`, and decodes it. Errors go to `notes`.
pub(super) fn decode(notes: &Notes, root: &mut tree::Node, overrides: &Overrides, environment: &Environment) -> Config {
    overlay_environment(notes, root, environment);
    overlay_options(root, overrides);
    report_empty_variables(notes, root, environment);
    empty::resolve(notes, root);
    let folder = &notes.folder;
    let mut config = Table::root(notes, root).map(sections::root::decode).unwrap_or_default();
    config.key_variable = original::key_variable(&folder.join(&config.private_key_path), overrides, environment);
    config.key_beside_config =
        notes.file.as_deref().and_then(|file| key_beside(file, &config.private_key_path, folder));
    original::warn_of_ignored(notes, overrides, environment);
    config
}

/// Returns the configuration unless `notes` has an error.
pub(super) fn finish(
    config: Config,
    notes: Notes,
    text: &str,
    environment: &Environment,
) -> Result<Loaded, ConfigError> {
    let file = notes.file;
    let problems = notes.problems.into_inner().into_vec();
    if !problems.is_empty() {
        return Err(explain(file.as_ref(), text, problems));
    }
    let mut warnings = notes.warnings.into_inner().into_vec();
    if file.is_none() {
        warnings.extend(misnamed(environment, &notes.folder));
    }
    let warnings = warnings.iter().map(ToString::to_string).collect();
    let secret_files = notes.secret_files.into_inner().into_iter().collect();
    Ok(Loaded { config, file, digest: None, secret_files, warnings })
}

/// The file that `key` names from the folder of the configuration `file`, unless it names the same one from `folder`.
fn key_beside(file: &Path, key: &Path, folder: &Path) -> Option<PathBuf> {
    let config_folder = file.parent()?;
    // Without `private_key_path`, a node that starts in that folder also accepts the original rhio's file.
    let original =
        (key == Path::new(original::DEFAULT_PRIVATE_KEY_PATH)).then_some(Path::new(original::ORIGINAL_KEY_FILE));
    let name = std::iter::once(key).chain(original).find(|name| config_folder.join(name).is_file())?;
    let beside = config_folder.join(name);
    (beside.canonicalize().ok() != folder.join(name).canonicalize().ok()).then_some(beside)
}

pub(super) fn parse(file: Option<&PathBuf>, text: &str) -> Result<tree::Node, ConfigError> {
    tree::parse(text, Origin::File)
        .map_err(|error| explain(file, text, vec![Problem::new(file, &Origin::File(error.line), "", error.message)]))
}

/// Replaces the problems of a file in the original rhio's format with a pointer to the migration guide.
fn explain(file: Option<&PathBuf>, text: &str, problems: Vec<Problem>) -> ConfigError {
    if let Some(path) = file
        && problems.iter().any(Problem::is_in_file)
        && original::is_toml(text)
    {
        let message = format!("looks like TOML, but YAML (\"key: value\") is expected; {}", original::MIGRATION);
        return ConfigError::new(vec![Problem::about_file(path, message)]);
    }
    ConfigError::new(problems)
}

/// A file that was probably meant as the configuration, when none was found.
fn misnamed(environment: &Environment, folder: &Path) -> Option<Problem> {
    let with_other_extensions = |path: PathBuf| ["toml", "yml", "json"].map(|extension| path.with_extension(extension));
    let path = places(environment, folder).flat_map(with_other_extensions).find(|path| path.exists())?;
    let fix = match path.extension().is_some_and(|extension| extension == "toml") {
        true => original::MIGRATION,
        false => "rename it or pass it with --config",
    };
    Some(Problem::about_file(&path, format!("is ignored, because rhio reads YAML from {FILE_NAME}; {fix}")))
}

fn places(environment: &Environment, folder: &Path) -> impl Iterator<Item = PathBuf> {
    let absolute = |name: &str| environment.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
    // The XDG specification: a path that is not absolute is to be ignored.
    let config_home = absolute("XDG_CONFIG_HOME").or_else(|| absolute("HOME").map(|home| home.join(".config")));
    // The image sets it to /etc, where the original rhio's image has its file.
    let shared = environment.get("XDG_CONFIG_DIRS").into_iter().flat_map(std::env::split_paths);
    let folders = config_home.into_iter().chain(shared.filter(|path| path.is_absolute()));
    std::iter::once(folder.join(FILE_NAME)).chain(folders.map(|folder| folder.join("rhio").join(FILE_NAME)))
}

/// The content of a configuration file; of one that is too large, only enough to detect that.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_FILE + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The file's text, and the hash of its bytes.
fn read(path: &Path) -> Result<(String, blake3::Hash), Problem> {
    let bytes = read_file(path).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "check its permissions, or run the command with sudo",
            _ => "check the path (--config) and its permissions",
        };
        Problem::about_file(path, format!("cannot be read: {error}; {remedy}"))
    })?;
    if bytes.len() as u64 > MAX_FILE {
        let message = format!("is larger than {MAX_FILE} bytes, expected a YAML configuration");
        return Err(Problem::about_file(path, message));
    }
    let text = encoding::decode(&bytes).map_err(|line| {
        let message = format!("is not {}; save the file as UTF-8", encoding::EXPECTED);
        Problem::new(Some(&path.to_path_buf()), &Origin::File(line), "", message)
    })?;
    Ok((text, blake3::hash(&bytes)))
}
