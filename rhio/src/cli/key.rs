//! `rhio keygen` and `rhio id`.

use std::path::Path;
use std::process::ExitCode;

use rhio_core::shell::operand;
use rhio_key::IdentityError;
use serde_json::json;

use super::output::{self, failed};
use crate::node_key::{KeyError, NodeKey};
use crate::terminal;

pub fn generate_at(path: &Path, json: bool) -> ExitCode {
    print(rhio_key::generate(path).map(NodeKey::from).map_err(KeyError::from), json)
}

pub fn print(identity: Result<NodeKey, KeyError>, json: bool) -> ExitCode {
    let identity = match identity {
        Ok(identity) => identity,
        Err(ref error @ KeyError::File(IdentityError::Missing(ref path))) => {
            return failed(&format!("{error}; generate one with `rhio keygen {}`", operand(path.display())), json);
        }
        Err(error) => return failed(&error, json),
    };
    identity.warnings().for_each(|warning| terminal::report("warning", warning));
    let key = identity.public_key().to_string();
    let path = identity.source.path();
    let source = identity.source.kind();
    let result = json!({ "public_key": key, "private_key_path": path, "private_key_source": source });
    output::print_result(&result, &key, json);
    ExitCode::SUCCESS
}
