//! The disk space of the buckets' indexes. Kubernetes evicts a pod that exceeds its `ephemeral-storage` limit.

use rhio_config::{Config, Files};
use serde_json::{Value, json};

use super::extra::Extra;
use crate::api::ServiceSpec;

const MIB: u64 = 1 << 20;
/// Holds ten million objects while a new epoch is written.
const DEFAULT_BYTES: u64 = 10 << 30;
/// What logs and `/tmp` may take of the limit.
const OTHER_BYTES: u64 = 256 * MIB;

/// The container's variable for `index_max_size`, unless `extraConfig` has that key. An older image ignores the variable,
/// but would reject the key.
///
/// Under a limit the indexes get what the hash trees leave, and at least a tenth. The chart has the same rule.
pub(super) fn variable(spec: &ServiceSpec) -> Option<Value> {
    let settings = Extra::of(&spec.configuration).settings;
    if settings.get("index_max_size").is_some_and(|size| !size.is_null()) {
        return None;
    }
    let resources = spec.cluster_config.resources.as_ref();
    let limit = resources.and_then(|resources| resources.pointer("/limits/ephemeral-storage")).and_then(bytes);
    let trees = settings.get("blobs_max_size").and_then(bytes).unwrap_or_else(|| Config::default().blobs_max_size);
    let left = |limit: u64| limit.saturating_sub(trees).saturating_sub(OTHER_BYTES).max(limit / 10);
    let size = limit.map_or(DEFAULT_BYTES, left).clamp(MIB, DEFAULT_BYTES);
    Some(json!({"name": "RHIO_INDEX_MAX_SIZE", "value": format!("{}Mi", size / MIB)}))
}

/// Reads a size with the daemon's parser, which also accepts Kubernetes' quantities.
fn bytes(size: &Value) -> Option<u64> {
    let config = json!({"blobs_max_size": size});
    Some(rhio_config::load_detached(&config.to_string(), Files::new()).ok()?.blobs_max_size)
}
