//! Reconciles one `RhioService` and its publications and subscriptions.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tracing::info;

use super::cache::Cache;
use super::cluster::ObjectKind;
use super::objects::{Error, Objects};
use super::replicas::Replicas;
use super::statuses::Statuses;
use super::volumes::VolumeSources;
use crate::api::{Configuration, Resource, ServiceSpec};
use crate::plan::admission::{Member, accepted, admit};
use crate::plan::credentials::{self, Credentials, PRIVATE_KEY_ENTRY};
use crate::plan::extra::{Extra, File, Source};
use crate::plan::restriction::Restriction;
use crate::plan::volumes::{Sources, Volumes};
use crate::plan::workload::Workload;
use crate::plan::{Problem, config, empty_fields, names, takeover};
use crate::report::daemon::Report;
use crate::report::replication::{self, Context};
use crate::report::service::{self, Applied, Observed};

/// What the services of a namespace share.
pub struct Shared {
    pub cache: Arc<Cache>,
    pub objects: Objects,
    pub statuses: Statuses,
    /// The public key of each service, or why it has none. Every service of the namespace is listed.
    pub keys: HashMap<String, Result<String, Error>>,
    pub default_image: Option<String>,
    /// The resources that belong to no service, as `Kind/name`.
    pub unassigned: Vec<String>,
}

pub struct Service {
    replicas: Replicas,
    volumes: VolumeSources,
    members: Vec<Member>,
    /// What `members` was decided on: UIDs with generations and whether they are restored, and the unassigned resources.
    admitted: (Vec<SpecVersion>, Vec<String>),
    revision: Option<String>,
    /// Passes in a row that ended in a transient error.
    failures: u32,
}

/// Transient errors reach the status only after this many passes.
const MAX_SILENT_FAILURES: u32 = 10;

/// What admission depends on in a resource.
#[derive(PartialEq)]
struct SpecVersion {
    uid: String,
    generation: i64,
    empty_fields: BTreeSet<String>,
    has_restored_rival: bool,
}

impl SpecVersion {
    fn of(resource: &Resource) -> Self {
        Self {
            uid: resource.uid.clone(),
            generation: resource.generation,
            empty_fields: resource.empty_fields.clone(),
            has_restored_rival: resource.restored_rival().is_some(),
        }
    }
}

impl Service {
    pub fn new(replicas: Replicas, volumes: VolumeSources) -> Self {
        Self { replicas, volumes, members: Vec::new(), admitted: Default::default(), revision: None, failures: 0 }
    }

    /// Applies the objects, polls the pods, and queues the statuses.
    pub async fn reconcile(&mut self, shared: &mut Shared, resource: &Arc<Resource>, resources: Vec<Arc<Resource>>) {
        let spec = empty_fields::check(resource).and_then(|()| resource.spec::<ServiceSpec>().map_err(Problem::from));
        let operation = Restriction::new(resource).operation();
        self.admit(shared, resource, spec.as_ref().ok(), resources);
        let mut applied = match &spec {
            Ok(_) if operation.reconciliation_paused => {
                Err(Problem::new("ReconciliationPaused", "spec.clusterOperation.reconciliationPaused is set").into())
            }
            Ok(spec) => self.apply(shared, resource, spec).await,
            Err(problem) => Err(problem.clone().into()),
        };
        let revision = match &mut applied {
            Ok(applied) => Some(applied.revision.clone()),
            Err(_) if operation.reconciliation_paused => None,
            Err(Error::Refused(problem) | Error::Transient(problem)) => {
                self.restrict(&mut shared.objects, resource, problem).await
            }
        };
        self.failures = if matches!(applied, Err(Error::Transient(_))) { self.failures.saturating_add(1) } else { 0 };
        if (1..=MAX_SILENT_FAILURES).contains(&self.failures) {
            return;
        }
        let applied = applied.map_err(|(Error::Refused(problem) | Error::Transient(problem))| problem);

        let pods = shared.cache.pods(&names::stateful_set(&resource.name));
        // The copy is what the pods run with, also while the service is invalid or paused.
        if !pods.is_empty()
            && let Ok(mounted) = shared.objects.secret(&names::secret(&resource.name)).await
        {
            self.replicas.use_credentials(&mounted);
        }
        let rollout = applied.as_ref().ok().map(|applied| &applied.rollout);
        let replicas = self.replicas.sync(pods, revision.as_deref(), rollout).await;
        let report = self.replicas.report(&replicas).await;
        let report = with_leader(report.as_deref(), || service::unavailable(operation, &replicas));
        let applied = applied.as_ref();
        let report = report.as_ref().copied();

        let observed = Observed { resource, operation, applied, replicas: &replicas, report, members: &self.members };
        shared.statuses.queue(resource, |previous| service::status(observed, previous));
        let context = Context { service: &resource.name, revision: applied.map(|it| it.revision.as_str()), report };
        for member in &self.members {
            shared.statuses.queue(&member.resource, |previous| replication::assigned(member, context, previous));
        }
    }

    /// Decides again only if a spec has changed.
    fn admit(
        &mut self,
        shared: &Shared,
        service: &Resource,
        spec: Option<&ServiceSpec>,
        resources: Vec<Arc<Resource>>,
    ) {
        let Shared { statuses, unassigned, .. } = shared;
        let all = resources.iter().map(|resource| &**resource).chain([service]);
        let input = (all.map(SpecVersion::of).collect(), unassigned.clone());
        if input == self.admitted {
            // Both are ordered by kind and name. The resources have newer statuses.
            return self.members.iter_mut().zip(resources).for_each(|(member, resource)| member.resource = resource);
        }
        self.admitted = input;
        let standing = |it: &Resource| replication::standing(it, &statuses.previous(it), &service.name);
        self.members = match spec {
            Some(spec) => tokio::task::block_in_place(|| admit(&spec.configuration, resources, unassigned, standing)),
            None => resources.into_iter().map(Member::new).collect(),
        };
    }

    /// Applies only what narrows access or stops the service, and adds a failure to `problem`. Adopts restored objects.
    /// Returns the revision in the ConfigMap.
    async fn restrict(&self, objects: &mut Objects, resource: &Resource, problem: &mut Problem) -> Option<String> {
        let plan = Restriction::new(resource);
        let name = &resource.name;
        let config = objects.restrict(ObjectKind::ConfigMap, name, |it| plan.config_map(it, &self.members)).await;
        let pods =
            objects.restrict(ObjectKind::StatefulSet, &names::stateful_set(name), |it| plan.stateful_set(it)).await;
        let service = objects.restrict(ObjectKind::Service, &names::service(name), |it| plan.service(it)).await;
        for (kind, name) in [
            (ObjectKind::Service, names::service(name)),
            (ObjectKind::Service, names::stateful_set(name)),
            (ObjectKind::Secret, names::secret(name)),
            (ObjectKind::ConfigMap, name.clone()),
            (ObjectKind::StatefulSet, names::stateful_set(name)),
        ] {
            // A failure is logged, and retried in the next pass.
            let _ = objects.restrict(kind, &name, |it| plan.adoption(it)).await;
        }
        if let Err(Error::Refused(cause) | Error::Transient(cause)) = config.clone().and(pods).and(service) {
            *problem =
                Problem::new(&problem.reason, format!("{problem}; restrictions may not be applied either: {cause}"));
        }
        plan.revision(config.ok()?.as_deref()?)
    }

    /// Writes nothing until the spec, Secrets and volumes are valid, so a mistake does not break the running pods.
    async fn apply(&mut self, shared: &mut Shared, resource: &Resource, spec: &ServiceSpec) -> Result<Applied, Error> {
        let objects = &mut shared.objects;
        let settings = &spec.configuration;
        let workload = Workload::new(resource, spec, shared.default_image.as_deref())?;
        let key = shared.keys.get(&resource.name).cloned();
        let public_key = key.ok_or_else(|| Problem::invalid("the service's key was not read"))??;
        let private_key = read_private_key(objects, &settings.private_key_secret, &public_key).await?;
        let sources = self.volumes.get(resource, workload.volumes()).await?;
        workload.volumes().check_sources(sources, workload.replicas())?;
        let mut credentials = read_credentials(objects, settings, workload.volumes(), sources).await?;
        credentials.ensure_api_token(&private_key);
        let restart_digest = config::check(settings, &credentials, workload.volumes())?;

        objects.apply(ObjectKind::Service, &workload.service()).await?;
        let secret = objects.apply(ObjectKind::Secret, &workload.secret(&credentials, &private_key)).await?;
        let config = config::render(settings, accepted(&self.members), &credentials, &secret.version);
        objects.apply(ObjectKind::ConfigMap, &workload.config_map(&config.text)).await?;
        let stateful_set = workload.stateful_set(&public_key, restart_digest.as_deref());
        let rollout = objects.apply(ObjectKind::StatefulSet, &stateful_set).await?.rollout;
        // Replication does not need it, so a failure is only logged and retried.
        let _ = apply_headless_service(shared, resource, &workload).await;

        let revision = config.revision;
        if self.revision.replace(revision.clone()).as_ref() != Some(&revision) {
            let namespace = &resource.namespace;
            let service = &resource.name;
            info!(code = "operator_config_applied", namespace, service, revision, "applied the configuration");
        }
        Ok(Applied { revision, public_key, rollout })
    }
}

/// Fails if the Secret has changed since `public_key` was assigned to the service.
async fn read_private_key(objects: &mut Objects, name: &str, public_key: &str) -> Result<Vec<u8>, Error> {
    let mut secret = objects.secret(name).await?;
    let is_assigned = credentials::public_key(name, &secret)? == public_key;
    let changed = || Error::Transient(Problem::new("InvalidSecret", format!("Secret \"{name}\" is changing")));
    secret.remove(PRIVATE_KEY_ENTRY).filter(|_| is_assigned).ok_or_else(changed)
}

async fn read_credentials(
    objects: &mut Objects,
    settings: &Configuration,
    volumes: &Volumes,
    sources: &Sources,
) -> Result<Credentials, Error> {
    let mut credentials = Credentials::default();
    for (purpose, name) in credentials::references(settings) {
        credentials.add(purpose, name, &objects.secret(name).await?)?;
    }
    for File { key, source } in Extra::of(settings).files {
        match source {
            Source::Secret(name) => credentials.add_from_secret(key, &name, &objects.secret(&name).await?)?,
            Source::Path(path) => credentials.add_from_volume(key, &volumes.file(key, &path, sources)?)?,
        }
    }
    Ok(credentials)
}

/// Leaves the name to another Service or `RhioService` that has it.
async fn apply_headless_service(
    shared: &mut Shared,
    resource: &Resource,
    workload: &Workload<'_>,
) -> Result<(), Error> {
    let name = names::stateful_set(&resource.name);
    let desired = workload.headless_service();
    let existing = shared.objects.existing(ObjectKind::Service, &name).await?;
    if !shared.keys.contains_key(&name) && existing.is_none_or(|it| takeover::may_adopt_headless(&it, &desired)) {
        shared.objects.apply(ObjectKind::Service, &desired).await?;
    }
    Ok(())
}

/// A standby without a leader lists no entries; only its most severe problem is of use.
fn with_leader(report: Option<&Report>, unavailable: impl FnOnce() -> Problem) -> Result<&Report, Problem> {
    match report {
        Some(report) if report.leader.is_some() => Ok(report),
        _ => Err(report.and_then(|report| report.problems.first().cloned()).unwrap_or_else(unavailable)),
    }
}
