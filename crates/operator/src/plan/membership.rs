//! Which service a publication or subscription belongs to.

use super::Problem;
use crate::api::{Resource, SERVICE_ANNOTATION};

/// The service of a resource whose status names `previous`. A restored resource waits for the service that it had, so the
/// order of a restore cannot move it to another node.
pub fn assign<'a>(resource: &Resource, previous: Option<&str>, services: &[&'a str]) -> Result<&'a str, Problem> {
    if let (None, Some(name)) = (resource.service_name(), resource.restored_service()) {
        let remedy = format!("restore it, set spec.serviceName, or remove the annotation {SERVICE_ANNOTATION}");
        return service_of(Some(name), None, services)
            .map_err(|it| Problem::new(&it.reason, format!("{it}; {remedy}")));
    }
    let recorded = resource.binding.as_deref().and_then(|record| record.split(' ').next());
    service_of(resource.service_name(), previous.or(recorded), services)
}

/// The [annotation](SERVICE_ANNOTATION) that a resource of `service` should have, in a namespace with this many `services`.
pub fn binding_annotation(resource: &Resource, service: Option<&str>, services: usize) -> Option<String> {
    match service {
        _ if resource.service_name().is_some() => None,
        Some(service) if services > 1 || resource.binding.is_some() => Some(resource.record(service)),
        _ => resource.binding.clone(),
    }
}

/// Picks among `services`: the one that is `named`, else the `previous` one, else the only one. A second service in the
/// namespace therefore takes nothing from the first.
pub fn service_of<'a>(named: Option<&str>, previous: Option<&str>, services: &[&'a str]) -> Result<&'a str, Problem> {
    let find = |name: &str| services.iter().copied().find(|service| *service == name);
    if let Some(name) = named {
        return find(name).ok_or_else(|| Problem::new("NoService", format!("RhioService \"{name}\" does not exist")));
    }
    match (previous.and_then(find), services) {
        (Some(service), _) | (None, &[service]) => Ok(service),
        (None, []) => Err(Problem::new("NoService", "the namespace has no RhioService")),
        (None, _) => Err(Problem::new(
            "AmbiguousService",
            format!("the namespace has several RhioServices; set spec.serviceName to one of {}", services.join(", ")),
        )),
    }
}
