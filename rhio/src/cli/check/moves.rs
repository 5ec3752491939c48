//! Checks that a publication with `move` can tell whether its files are open. Those that it cannot check stay.

use std::fs::{self, DirEntry};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rhio_config::{S3, S3Endpoint};
use rhio_core::settings::patterns::matches;
use rhio_process::writers::{Unchecked, is_open_for_writing};

use super::environment::Environment;
use super::{CheckResult, Item, Plan};

/// How many directory entries are sampled.
const MAX_ENTRIES: usize = 1000;
const REMEDY: &str = "give the daemon CAP_LEASE, as the packaged service does, or run it as the files' owner";

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let Some(S3 { endpoint: S3Endpoint::Folder(root), .. }) = &env.config.s3 else { return };
    let publish = &env.config.publish;
    for entry in publish.s3_buckets.iter().chain(&publish.bucket_patterns).filter(|entry| entry.filter.has_moves) {
        let root = root.clone();
        let pattern = entry.bucket.clone();
        let blobs_dir = env.config.blobs_dir.clone();
        let has_min_age = entry.moves.as_ref().is_some_and(|rule| !rule.min_age.is_zero());
        let checking = tokio::task::spawn_blocking(move || check(&root, &pattern, &blobs_dir, has_min_age));
        let item = Item::named("move_open_files", "move from", &entry.bucket);
        plan.add(item, |_| async { checking.await.unwrap_or_else(CheckResult::crashed) });
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().take(MAX_ENTRIES)
}

fn check(root: &Path, pattern: &str, blobs_dir: &Path, has_min_age: bool) -> CheckResult {
    // This command may run as another user than the daemon, which has created that folder.
    let daemon = fs::metadata(blobs_dir).map(|folder| folder.uid()).ok().filter(|user| *user != 0);
    let is_bucket = |name: &str| !name.starts_with('.') && matches(pattern, name);
    let mut rest: Vec<_> = entries(root).filter(|entry| entry.file_name().to_str().is_some_and(is_bucket)).collect();
    let mut result = CheckResult::ok("found no file that needs CAP_LEASE");
    for _ in 0..MAX_ENTRIES {
        let Some(path) = rest.pop().map(|entry| entry.path()) else { break };
        let Ok(found) = fs::symlink_metadata(&path) else { continue };
        if found.is_dir() {
            rest.extend(entries(&path));
        } else if found.is_file() {
            let detail = || format!("{} belongs to another user, so it moves only with CAP_LEASE", path.display());
            match is_open_for_writing(&path) {
                Err(Unchecked::Denied) => return CheckResult::warn(detail(), REMEDY),
                Err(Unchecked::Unsupported) if !has_min_age => {
                    return CheckResult::warn(
                        format!("{} stays, because its file system does not tell whether it is open", path.display()),
                        "set 'move.min_age' above the longest pause of a program that writes there",
                    );
                }
                Ok(_) if daemon.is_some_and(|user| user != found.uid()) => {
                    result = CheckResult::advice(detail(), REMEDY)
                }
                _ => {}
            }
        }
    }
    result
}
