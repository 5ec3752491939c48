//! Finds the configuration of the systemd service that the package installs.
//!
//! Only commands that inspect or control a node use it. A daemon that did would be a second process with the service's key.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rhio_config::{Environment, Overrides, PRIVATE_KEY};

/// As in `packaging/rhio.service`, below the root.
const CONFIG_FILE: &str = "etc/rhio/config.yaml";
const WORKING_DIR: &str = "var/lib/rhio";
/// Replaces the root, so that tests never reach a service on the developer's machine.
const TEST_ROOT: &str = "RHIO_TEST_ROOT";

pub struct Service {
    pub file: PathBuf,
    /// Its working and home directory.
    pub dir: PathBuf,
    /// Whether this user has the permission to read the file.
    pub is_readable: bool,
}

impl Service {
    /// The service, if it is configured and nothing selects another node. `folder` is the working directory.
    pub fn find(overrides: &Overrides, environment: &Environment, folder: &Path) -> Option<Self> {
        let root = Path::new(environment.get(TEST_ROOT).map_or("/", String::as_str));
        let file = root.join(CONFIG_FILE);
        let dir = root.join(WORKING_DIR);
        let has_key = folder.join(rhio_config::default_key_file(folder, environment)).exists();
        let has_other_key = has_key && folder.canonicalize().ok() != dir.canonicalize().ok();
        if has_other_key
            || selects_node(overrides, environment)
            || rhio_config::find(overrides, environment, folder).is_some()
        {
            return None;
        }
        match File::open(&file).map_err(|error| error.kind()) {
            Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
            opened => Some(Self { file, dir, is_readable: !matches!(opened, Err(ErrorKind::PermissionDenied)) }),
        }
    }
}

/// A node that runs without a file is selected by its key or its ports.
fn selects_node(overrides: &Overrides, environment: &Environment) -> bool {
    let variables = [PRIVATE_KEY, "RHIO_PRIVATE_KEY_PATH", "RHIO_BIND_PORT", "RHIO_HTTP_BIND_PORT"];
    overrides.private_key_path.is_some()
        || overrides.bind_port.or(overrides.http_bind_port).is_some()
        || variables.iter().any(|name| environment.get(*name).is_some_and(|value| !value.is_empty()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_paths_are_those_of_the_unit() {
        let unit = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/rhio.service")).unwrap();
        assert!(unit.contains(&format!("\nExecStart=/usr/bin/rhio --config /{CONFIG_FILE}\n")));
        assert!(unit.contains(&format!("\nWorkingDirectory=/{WORKING_DIR}\n")));
        assert!(!unit.contains("\nEnvironment"), "commands do not see the service's variables");
    }

    #[test]
    fn every_other_node_takes_precedence() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let create = |name: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "").unwrap();
        };
        let is_found = |overrides: &Overrides, variable: &str, folder: &str| {
            let environment = [TEST_ROOT, variable].map(|name| (name.to_owned(), root.display().to_string()));
            Service::find(overrides, &environment.into(), &root.join(folder)).is_some()
        };
        let none = Overrides::default();
        assert!(!is_found(&none, "", ""));
        create(CONFIG_FILE);
        create("var/lib/rhio/private-key.txt");
        assert!(is_found(&none, "HOME", "") && is_found(&none, "", WORKING_DIR));
        for (folder, name) in [("a", "config.yaml"), ("b", "private-key.txt"), ("c", "private.key")] {
            create(&format!("{folder}/{name}"));
            assert!(!is_found(&none, "", folder), "{name}");
        }
        create("rhio/config.yaml");
        for variable in ["XDG_CONFIG_HOME", "XDG_CONFIG_DIRS", PRIVATE_KEY, "RHIO_HTTP_BIND_PORT"] {
            assert!(!is_found(&none, variable, ""), "{variable}");
        }
        assert!(!is_found(&Overrides { config: Some("missing".into()), ..none.clone() }, "", ""));
        assert!(!is_found(&Overrides { private_key_path: Some("key".into()), ..none.clone() }, "", ""));
        assert!(!is_found(&Overrides { http_bind_port: Some(1), ..none }, "", ""));
    }
}
