//! Checks the local files: the configuration, the key and the folders.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rhio_config::{Config, DEFAULT_BLOBS_DIR};
use rhio_core::shell::operand;
use rhio_key::IdentityError;
use rhio_router::INDEX_DIR;
use rustix::fs::{Access, access};

use super::environment::Environment;
use super::{CheckResult, Item, Plan};
use crate::node_key::{KeyError, Source};

pub(super) fn plan(plan: &mut Plan, env: &Environment, file: Option<&Path>, warnings: &[String]) {
    for (item, result) in configuration(&env.config, file, warnings) {
        plan.known(item, result);
    }
    let item = Item::single("private_key", "private key", Source::of(&env.config).to_string());
    plan.known(item.clone(), key(env));
    for warning in env.identity.iter().flat_map(|key| &key.ignored) {
        plan.known(item.clone(), CheckResult::warn(warning, "remove the key that this node must not use"));
    }
}

/// A summary of the configuration, and its warnings.
pub(super) fn configuration(config: &Config, file: Option<&Path>, warnings: &[String]) -> Vec<(Item, CheckResult)> {
    let shown = file.map_or_else(|| "defaults".to_owned(), |path| path.display().to_string());
    let item = Item::single("configuration", "configuration", shown.clone());
    let result = match file {
        None => CheckResult::warn(
            "no config.yaml found; using the defaults",
            "pass the file with --config, or create one with `rhio init`",
        ),
        Some(_) if config.is_idle() => CheckResult::warn(
            format!("{shown}: no publications or subscriptions"),
            "add entries to 'publish', 'subscribe' or 'collections'",
        ),
        Some(_) => {
            let number = |n: usize, noun| crate::cli::render::numbers::counted(n as u64, noun);
            let published = config.publication_count();
            let subscribed = config.subscription_count();
            let published = number(published, "publication");
            let subscribed = number(subscribed, "subscription");
            let name = config.name.as_ref().map(|name| format!("node '{name}' with ")).unwrap_or_default();
            let collections = (!config.collections.is_empty()).then(|| number(config.collections.len(), "collection"));
            // Joined peers are not in the file.
            let peers = (!config.nodes.is_empty()).then(|| number(config.nodes.len(), "listed peer"));
            let parts = [Some(published), Some(subscribed), collections, peers];
            CheckResult::ok(format!("{shown}: {name}{}", parts.into_iter().flatten().collect::<Vec<_>>().join(", ")))
        }
    };
    let warn = |warning| CheckResult::warn(warning, "correct the configuration; rhio starts despite this warning");
    let undialable = config.network.addresses.iter().filter(|address| !address.is_dialable()).map(|address| {
        CheckResult::warn(
            format!("network.addresses has {address}, which no peer can dial"),
            "list this node's host name or IP address",
        )
    });
    let results = std::iter::once(result).chain(warnings.iter().map(warn)).chain(undialable);
    results.map(|result| (item.clone(), result)).collect()
}

fn key(env: &Environment) -> CheckResult {
    let path = Source::of(&env.config);
    match &env.identity {
        Ok(identity) => match &identity.permissions {
            None => CheckResult::ok(format!("{path}: the public key is {}", identity.public_key())),
            Some(_) => CheckResult::warn(
                format!("{path}: accessible to other users; the public key is {}", identity.public_key()),
                format!("chmod 600 {}", operand(&path)),
            ),
        },
        Err(KeyError::File(IdentityError::Missing(file))) => match check_creatable(file) {
            Ok(()) => CheckResult::ok(format!(
                "{path} does not exist; it is generated on first start (run `rhio keygen` to get the public key now)"
            )),
            Err(reason) => CheckResult::fail(reason, "provide the key file, or set another private_key_path"),
        },
        Err(error @ KeyError::BesideConfig { .. }) => CheckResult::fail(error.to_string(), "correct private_key_path"),
        Err(error @ KeyError::File(IdentityError::Content { .. })) => CheckResult::fail(
            error.to_string(),
            "restore the key file from a backup; a new key must be added to every peer's configuration",
        ),
        Err(error @ KeyError::Malformed) => CheckResult::fail(error.to_string(), "set it to the node's key in hex"),
        Err(error) => CheckResult::fail(error.to_string(), "grant rhio's user read access"),
    }
}

pub(super) fn plan_folders(plan: &mut Plan, env: &Environment) {
    let path = env.config.blobs_dir.clone();
    let item = Item::single("blobs_dir", "blobs_dir", path.display().to_string());
    plan.add(item, |_| blocking(move || blobs_dir(&path)));
    for dir in env.config.import.dirs.clone() {
        let item = Item::named("import_dir", "import folder", &dir.display().to_string());
        plan.add(item, |_| blocking(move || import_folder(&dir)));
    }
}

/// Runs a check of the file system, which may hang, on a blocking thread.
async fn blocking(check: impl FnOnce() -> CheckResult + Send + 'static) -> CheckResult {
    tokio::task::spawn_blocking(check).await.unwrap_or_else(CheckResult::crashed)
}

/// The default depends on the working directory, which may not be the daemon's, so the result names the full path.
fn blobs_dir(path: &Path) -> CheckResult {
    // It may be a mount point with other permissions.
    let indexes = path.join(INDEX_DIR);
    if indexes.is_dir()
        && let Err(error) = check_writable(&indexes)
    {
        let detail = format!("{}: {error}, so bucket indexes are kept in memory", indexes.display());
        return CheckResult::warn(detail, "grant rhio's user read and write access").and(working_folder(path));
    }
    if path != Path::new(DEFAULT_BLOBS_DIR) {
        return working_folder(path);
    }
    let mut result = working_folder(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
    result.detail.push_str("; this default depends on the working directory");
    result
}

fn working_folder(path: &Path) -> CheckResult {
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => CheckResult::fail(
            format!("{} is not a directory", path.display()),
            "remove the file, or set another blobs_dir",
        ),
        Ok(_) => match check_writable(path).and_then(|()| fs::read_dir(path)) {
            Ok(_) => CheckResult::ok(format!("{} is a directory (write not tested)", path.display())),
            Err(error) => {
                CheckResult::fail(format!("{}: {error}", path.display()), "grant rhio's user read and write access")
            }
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => match check_creatable(path) {
            Ok(()) => CheckResult::ok(format!("{} does not exist yet and will be created", path.display())),
            Err(reason) => CheckResult::fail(reason, "create it, or set another blobs_dir"),
        },
        Err(error) => CheckResult::fail(format!("{}: {error}", path.display()), "set another blobs_dir"),
    }
}

/// Whether this process could create the missing `path` and its parents. It creates nothing.
fn check_creatable(path: &Path) -> Result<(), String> {
    // Without a trailing slash, which would make a dangling link look absent.
    let normalized: PathBuf = path.components().collect();
    let nearest = normalized.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
    let failed = |reason: &str| format!("cannot create {}: {}: {reason}", path.display(), nearest.display());
    if nearest.is_symlink() && !nearest.exists() {
        return Err(failed("the link's target does not exist"));
    }
    check_writable(nearest).map_err(|error| failed(&error.to_string()))
}

/// `access` accounts for the owner, ACLs and read-only mounts. Only the mode shows root that `/proc` and `/sys` are read-only.
fn check_writable(folder: &Path) -> io::Result<()> {
    access(folder, Access::WRITE_OK | Access::EXEC_OK)?;
    if fs::metadata(folder)?.permissions().readonly() { Err(io::Error::other("is read-only")) } else { Ok(()) }
}

fn import_folder(path: &Path) -> CheckResult {
    match fs::read_dir(path) {
        Ok(_) => CheckResult::ok("readable"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            CheckResult::fail("does not exist", "create or mount it, or remove it from import.dirs")
        }
        Err(error) => CheckResult::fail(error.to_string(), "grant rhio's user read access"),
    }
}

/// A warning if any lookup of the other checks was slow.
pub(super) fn slow_dns() -> Option<(Item, CheckResult)> {
    let (host, took) = rhio_dial::slow_lookups().into_iter().max_by_key(|(_, took)| *took)?;
    let result = CheckResult::warn(
        format!("took {:.1} s to resolve '{host}'", took.as_secs_f64()),
        "check that each name server in /etc/resolv.conf responds",
    );
    Some((Item::single("dns", "DNS", host), result))
}

#[cfg(test)]
mod tests {
    use super::super::Outcome;
    use super::*;

    #[test]
    fn a_read_only_index_folder_is_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let indexes = folder.path().join(INDEX_DIR);
        fs::create_dir(&indexes).unwrap();
        assert_eq!(blobs_dir(folder.path()).outcome, Outcome::Ok);
        fs::set_permissions(&indexes, std::os::unix::fs::PermissionsExt::from_mode(0o555)).unwrap();
        assert_eq!(blobs_dir(folder.path()).outcome, Outcome::Warn);
    }

    #[test]
    fn folders() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "x").unwrap();
        let outcome = |path: &Path| working_folder(path).outcome;
        assert_eq!(outcome(folder.path()), Outcome::Ok);
        assert_eq!(outcome(&folder.path().join("not/yet")), Outcome::Ok);
        assert_eq!(outcome(Path::new("surely-not-here-yet")), Outcome::Ok);
        assert_eq!(outcome(&file), Outcome::Fail);
        assert_eq!(outcome(&file.join("below")), Outcome::Fail);
        assert!(!folder.path().join("not").exists(), "nothing was created");
        assert_eq!(import_folder(folder.path()).outcome, Outcome::Ok);
        assert_eq!(import_folder(&file).outcome, Outcome::Fail);
        assert_eq!(import_folder(&folder.path().join("missing")).detail, "does not exist");
    }
}
