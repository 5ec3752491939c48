//! Loads configurations from text, and compares generated files.

use std::path::{Path, PathBuf};

use rhio_config::{Config, ConfigError, Environment, Loaded, Overrides};

pub const KEY_A: &str = "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c";
pub const KEY_B: &str = "197f6b23e16c8532c6abc838facd5ea789be0c76b2920334039bfa8b3d368d61";

pub fn environment(variables: &[(&str, &str)]) -> Environment {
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

/// The problems of a configuration, from the file's name on.
pub fn problems_with(text: &str, variables: &[(&str, &str)]) -> Vec<String> {
    let error = load_with(text, variables).expect_err("an error");
    error
        .problems()
        .iter()
        .map(|problem| problem.to_string())
        .map(|text| match text.find("config.yaml:") {
            Some(start) => text[start..].to_owned(),
            None => text,
        })
        .collect()
}

/// The only problem of a configuration.
pub fn problem(text: &str) -> String {
    let problems = problems_with(text, &[]);
    assert_eq!(problems.len(), 1, "{problems:#?}");
    problems.into_iter().next().unwrap()
}

#[track_caller]
pub fn assert_problem(text: &str, start: &str, also: &[&str]) {
    let problem = problem(text);
    assert!(problem.starts_with(start), "expected {start}\n     got {problem}");
    for part in also {
        assert!(problem.contains(part), "expected {part:?} in {problem}");
    }
}

/// The example with every option in it switched on.
pub fn switched_on(example: &str) -> String {
    // Prose has exactly one space after its "#", an option none, or as many as it is indented by.
    let is_prose = |text: &str| text.is_empty() || text.starts_with(' ') && !text.starts_with("  ");
    let switched = |line: &str| line.strip_prefix('#').filter(|text| !is_prose(text)).unwrap_or(line).to_owned();
    example.lines().map(|line| switched(line) + "\n").collect()
}

/// The repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
