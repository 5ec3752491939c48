//! Copies a publication's conflict from its status to an annotation, which a backup keeps.

use std::sync::Arc;
use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::time::Instant;
use tracing::warn;

use super::cluster::Cluster;
use super::statuses::Statuses;
use crate::api::{CONFLICT_ANNOTATION, Kind, Resource};
use crate::report::replication::conflict_annotation;

/// Writes per pass.
const MAX_WRITES: usize = 16;
const RETRY: Duration = Duration::from_secs(60);

/// The annotations of one namespace.
#[derive(Default)]
pub struct Conflicts {
    failed_at: Option<Instant>,
}

impl Conflicts {
    /// Writes those that are outdated.
    pub async fn flush(&mut self, cluster: &Cluster, statuses: &Statuses, resources: &[Arc<Resource>]) {
        if self.failed_at.is_some_and(|at| at.elapsed() < RETRY) {
            return;
        }
        for (resource, value) in outdated(statuses, resources) {
            let metadata = json!({"uid": resource.uid, "annotations": {CONFLICT_ANNOTATION: value}});
            let patch = Patch::Merge(json!({"metadata": metadata}));
            let api = cluster.api(&resource.namespace, &resource.kind.api_resource());
            if let Err(failure) = cluster.call(api.patch(&resource.name, &PatchParams::default(), &patch)).await
                && !failure.is_stale()
            {
                warn!(
                    code = "operator_annotation_failed",
                    namespace = resource.namespace,
                    %resource,
                    error = failure.to_string(),
                    "failed to record a conflict for backups; retrying"
                );
                self.failed_at = Some(Instant::now());
                return;
            }
        }
    }
}

fn outdated<'a>(statuses: &Statuses, resources: &'a [Arc<Resource>]) -> Vec<(&'a Resource, Option<String>)> {
    let exists = |name: &str| resources.iter().any(|other| name.ends_with(&other.name) && other.to_string() == name);
    let publications = resources.iter().filter(|resource| matches!(resource.kind, Kind::Stream | Kind::Store));
    let wanted = publications.map(|it| (&**it, conflict_annotation(it, &statuses.previous(it), exists)));
    wanted.filter(|(resource, value)| resource.conflict != *value).take(MAX_WRITES).collect()
}
