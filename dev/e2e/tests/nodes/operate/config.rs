//! Loads configurations in the test's process. The loader's own tests are in `crates/config`.

use rhio_config::{Config, ConfigError, Environment, Loaded, Overrides};

pub const KEY_A: &str = "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c";

fn environment(variables: &[(&str, &str)]) -> Environment {
    variables.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

/// Loads a `config.yaml` with this text, and an environment.
pub fn load_with(text: &str, variables: &[(&str, &str)]) -> Result<Loaded, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("config.yaml"), text).unwrap();
    rhio_config::load_from(&Overrides::default(), &environment(variables), folder.path())
}

pub fn load(text: &str) -> Config {
    load_with(text, &[]).unwrap_or_else(|error| panic!("{error}")).config
}
