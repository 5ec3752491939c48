//! Commit markers: objects whose presence signals to readers that the data written before them is complete.
//!
//! The author's [scheduler](super::publisher::scan::ScanScheduler) logs a marker only after that data, and a
//! subscriber's [plan](super::subscriber::transfer_plan::TransferPlan) stores it only after the entries before it. Both
//! consider only the marker's table: the folder that it commits. Both also hold a table's deletes until the commits
//! before them are logged or stored.

use std::fmt;
use std::sync::Arc;

/// Folders that hold a table's commit log.
const LOG_FOLDERS: [&str; 3] = ["_delta_log", "_spark_metadata", ".hoodie"];

/// The marker that says that its folder is complete. Unlike a commit, it is withdrawn while the folder is replaced.
pub(super) const COMPLETION: &str = "_SUCCESS";

type Matcher = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Which keys are commit markers. By default, none.
#[derive(Clone, Default)]
pub struct CommitMarkers(Option<Matcher>);

impl fmt::Debug for CommitMarkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommitMarkers").finish_non_exhaustive()
    }
}

impl CommitMarkers {
    /// The markers of Hadoop and Spark, Delta Lake and Iceberg.
    pub fn standard() -> Self {
        Self::matching(is_standard)
    }

    /// The keys that `matches` accepts.
    pub fn matching(matches: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(matches)))
    }

    pub(super) fn is_off(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        !key.ends_with('/') && self.0.as_ref().is_some_and(|matches| matches(key))
    }

    /// Whether a key is a marker that names its data, which is any but `_SUCCESS`.
    pub(super) fn is_commit(&self, key: &str) -> bool {
        self.contains(key) && split(key).1 != COMPLETION
    }

    pub(super) fn is_completion(&self, key: &str) -> bool {
        split(key).1 == COMPLETION && self.contains(key)
    }
}

/// A key's folder, with its trailing slash, and its name.
pub(super) fn split(key: &str) -> (&str, &str) {
    key.split_at_checked(key.rfind('/').map_or(0, |slash| slash + 1)).unwrap_or(("", key))
}

/// The parent of `folder`, if `folder` has this name.
fn parent_of<'a>(folder: &'a str, name: &str) -> Option<&'a str> {
    let (parent, own) = split(folder.strip_suffix('/')?);
    (own == name).then_some(parent)
}

fn is_iceberg(name: &str) -> bool {
    name == "version-hint.text" || name.ends_with(".metadata.json") || name.ends_with(".metadata.json.gz")
}

pub(super) fn is_standard(key: &str) -> bool {
    let (folder, name) = split(key);
    let is_delta = || name == "_last_checkpoint" || name.starts_with(|c: char| c.is_ascii_digit());
    name == COMPLETION || is_iceberg(name) || (parent_of(folder, "_delta_log").is_some() && is_delta())
}

/// The folders that contain a key, from its own to the root, which is empty.
pub(super) fn folders(key: &str) -> impl Iterator<Item = &str> {
    key.rmatch_indices('/').filter_map(|(slash, _)| key.get(..=slash)).chain([""])
}

/// The folder that a marker commits.
pub(super) fn table(key: &str) -> &str {
    let (folder, name) = split(key);
    let above_log = folders(key).find_map(|folder| LOG_FOLDERS.iter().find_map(|log| parent_of(folder, log)));
    above_log.or_else(|| parent_of(folder, "metadata").filter(|_| is_iceberg(name))).unwrap_or(folder)
}

/// The version that a marker's name starts with, as in `00012.json` and `v12.metadata.json`.
pub(super) fn version(key: &str) -> Option<u64> {
    let (_, name) = split(key);
    name.strip_prefix('v').unwrap_or(name).split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// Orders the markers of one table: by version, a commit before its checkpoint, and those without a version last.
pub(super) type Rank = (u64, bool);

pub(super) fn rank(key: &str) -> Rank {
    version(key).map_or((u64::MAX, true), |version| (version, key.rsplit('.').next() != Some("json")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_markers_commit_their_table() {
        let markers = CommitMarkers::standard();
        for (key, expected) in [
            ("_SUCCESS", Some("")),
            ("out/day=1/_SUCCESS", Some("out/day=1/")),
            ("out/metadata/_SUCCESS", Some("out/metadata/")),
            ("t/_delta_log/00000000000000000007.json", Some("t/")),
            ("t/_delta_log/00000000000000000010.checkpoint.parquet", Some("t/")),
            ("_delta_log/_last_checkpoint", Some("")),
            ("db/t/metadata/00003-8c1f.metadata.json", Some("db/t/")),
            ("db/t/metadata/version-hint.text", Some("db/t/")),
            ("t/_delta_log/_sidecars/0a1b.parquet", None),
            ("t/my_delta_log/1.json", None),
            ("db/t/metadata/snap-1.avro", None),
            ("out/_SUCCESS/", None),
            ("out/part-0_SUCCESS", None),
        ] {
            assert_eq!(markers.contains(key).then(|| table(key)), expected, "{key}");
            assert!(!CommitMarkers::default().contains(key));
        }
    }

    #[test]
    fn markers_are_ranked_by_version() {
        let delta = ["09.json", "10.json", "10.checkpoint.parquet", "11.json", "_last_checkpoint"];
        let iceberg = ["v9.metadata.json", "v10.metadata.json", "version-hint.text"];
        assert!(delta.is_sorted_by(|a, b| rank(a) < rank(b)) && iceberg.is_sorted_by(|a, b| rank(a) < rank(b)));
    }
}
