//! Refuses a field without a value if leaving it out would lift a restriction.

use rhio_config::WhenEmpty;

use super::Problem;
use crate::api::Resource;

const TYPED: [&str; 4] =
    ["prefix", "configuration.api.requireToken", "configuration.api.tlsSecret", "configuration.nats.tlsSecret"];

/// Fails for the first such field.
pub fn check(resource: &Resource) -> Result<(), Problem> {
    match resource.empty_fields.iter().find(|path| needs_value(path)) {
        Some(path) => Err(Problem::invalid(format!("spec.{path}: has no value; set or remove it"))),
        None => Ok(()),
    }
}

fn needs_value(path: &str) -> bool {
    let mut keys = rhio_config::keys().filter(|key| key.when_empty != WhenEmpty::Unset);
    match path.split_once("extraConfig.") {
        Some(("configuration.", path)) => keys.any(|key| key.path == path),
        Some((_, name)) => keys.any(|key| key.path.split_once("[].").is_some_and(|(_, field)| field == name)),
        None => TYPED.contains(&path),
    }
}
