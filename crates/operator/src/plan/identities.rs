//! Which service of a namespace runs with which key.

use std::collections::HashMap;

use super::Problem;

/// Pods with one key elect one leader among them, so a second service with that key would take over the first one's
/// identity with its own configuration.
#[derive(Debug, Default)]
pub struct Identities(HashMap<String, String>);

impl Identities {
    /// Reserves a public key for a service. The first claim wins.
    ///
    /// # Errors
    /// If another service has the key.
    pub fn claim(&mut self, public_key: &str, service: &str) -> Result<(), Problem> {
        let owner = self.0.entry(public_key.into()).or_insert_with(|| service.into());
        if owner == service {
            return Ok(());
        }
        let message =
            format!("RhioService \"{owner}\" has the same private key; use another key, or its spec.replicas");
        Err(Problem::new("KeyInUse", message))
    }
}
