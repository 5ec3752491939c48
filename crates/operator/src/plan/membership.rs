//! Which service a publication or subscription belongs to.

use super::Problem;

/// Picks among `services`: the one that is `named`, else the `previous` one, else the only one. A second service in the
/// namespace therefore takes nothing from the first.
///
/// # Errors
/// If there is no such service, or the choice is ambiguous.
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
