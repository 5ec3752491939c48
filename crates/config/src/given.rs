//! What is given to the process beside a file: options and environment variables.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// What the command line sets. `None` leaves it to environment, file and default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The configuration file; it must exist.
    pub config: Option<PathBuf>,
    /// `--bind-port`
    pub bind_port: Option<u16>,
    /// `--http-bind-port`
    pub http_bind_port: Option<u16>,
    /// `--private-key-path`
    pub private_key_path: Option<PathBuf>,
    /// `--blobs-dir`
    pub blobs_dir: Option<PathBuf>,
    /// `--log-level`
    pub log_level: Option<String>,
    /// `--token-file`
    pub token_file: Option<PathBuf>,
    /// Set if the file belongs to a service: that service's working and home directory. Relative paths in the file and the
    /// default paths then refer to it.
    pub service_dir: Option<PathBuf>,
}

/// The variable in which the original rhio takes its key.
pub const PRIVATE_KEY: &str = "PRIVATE_KEY";

/// The contents of secret files, by their paths in the configuration.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Environment variables.
pub type Environment = BTreeMap<String, String>;

/// The process's own variables. One that is not UTF-8 is left out, unless it is rhio's: the loader rejects that by name.
pub fn environment() -> Environment {
    let variable = |(name, text): (OsString, OsString)| {
        let name = name.into_string().ok()?;
        let is_ours = name.starts_with("RHIO_") || name == PRIVATE_KEY;
        let text = if is_ours { text.to_string_lossy().into_owned() } else { text.into_string().ok()? };
        Some((name, text))
    };
    std::env::vars_os().filter_map(variable).collect()
}
