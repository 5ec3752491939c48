//! Which resources enter a service's configuration. The daemon refuses an invalid file as a whole, so each resource is
//! checked with the daemon's own rules first.

use std::sync::Arc;

use super::Problem;
use super::config::{camel_case, document};
use super::entries::{Entry, LISTS, entries};
use crate::api::{Configuration, Resource};

/// Largest configuration, in bytes. A ConfigMap holds 1 MiB.
const MAX_CONFIG: usize = 900 << 10;

/// A resource and the decision about it.
#[derive(Clone, Debug)]
pub struct Member {
    /// The resource.
    pub resource: Arc<Resource>,
    /// Its entries, as far as its spec can be read.
    pub entries: Vec<Entry>,
    /// Why it is left out.
    pub refusal: Option<Problem>,
}

/// Decides on each resource, and returns them by kind and name. Of two that conflict, the one that `is_running` in its
/// current generation wins, else the older one: neither a new resource nor an edit displaces one that works.
pub fn admit(
    service: &Configuration,
    mut resources: Vec<Arc<Resource>>,
    is_running: impl Fn(&Resource) -> bool,
) -> Vec<Member> {
    resources.sort_by_cached_key(|resource| (!is_running(resource), resource.created, resource.name.clone()));
    let members = resources.into_iter().map(|resource| match entries(&resource, service) {
        Ok(entries) => Member { resource, entries, refusal: None },
        Err(problem) => Member { resource, entries: Vec::new(), refusal: Some(problem) },
    });
    let (candidates, mut refused): (Vec<_>, Vec<_>) = members.partition(|member| member.refusal.is_none());
    let mut members = Vec::new();
    match check(service, &[]) {
        Ok(()) => bisect(service, candidates, &mut members, &mut refused),
        // The service's own error is not theirs, and keeps the configuration from being applied.
        Err(_) => members = candidates,
    }
    members.append(&mut refused);
    // The order of priority changes as resources start, and must not change the file.
    members.sort_by(|a, b| (a.resource.kind, &a.resource.name).cmp(&(b.resource.kind, &b.resource.name)));
    members
}

/// The entries of the members that are not refused.
pub fn accepted(members: &[Member]) -> impl Iterator<Item = &Entry> + Clone {
    members.iter().filter(|member| member.refusal.is_none()).flat_map(|member| &member.entries)
}

/// Has the effect of adding the candidates one by one, with a single check if all are valid.
fn bisect(service: &Configuration, mut candidates: Vec<Member>, accepted: &mut Vec<Member>, refused: &mut Vec<Member>) {
    let Err(message) = check(service, &accepted.iter().chain(&candidates).collect::<Vec<_>>()) else {
        return accepted.append(&mut candidates);
    };
    if candidates.len() > 1 {
        let second = candidates.split_off(candidates.len() / 2);
        bisect(service, candidates, accepted, refused);
        return bisect(service, second, accepted, refused);
    }
    refused.extend(candidates.into_iter().map(|member| {
        let problem = check(service, &[&member]).map_or_else(Problem::invalid, |()| Problem::new("Conflict", &message));
        Member { refusal: Some(problem), ..member }
    }));
}

fn check(service: &Configuration, members: &[&Member]) -> Result<(), String> {
    let config = document(service, members.iter().flat_map(|member| &member.entries));
    if format!("{config:#}").len() > MAX_CONFIG {
        return Err(format!("the service's configuration would exceed {MAX_CONFIG} bytes; use a second RhioService"));
    }
    let error = rhio::config::validate(&config.to_string()).err();
    match error.as_ref().and_then(|error| error.problems().first()) {
        Some(problem) => Err(explain(problem, members)),
        None => Ok(()),
    }
}

/// Restates a problem in terms of resources instead of positions in the configuration.
fn explain(problem: &rhio::config::Problem, members: &[&Member]) -> String {
    // The checked text is a single line.
    let (mut place, mut message) = (problem.key().to_owned(), problem.message().replace(" in line 1", ""));
    for list in LISTS {
        let of_kind = members.iter().filter(|member| member.resource.kind == list.kind);
        let items = of_kind.flat_map(|member| (0..member.entries.len()).map(|index| (&member.resource, index)));
        for (position, (resource, index)) in items.enumerate() {
            let key = format!("{}.{}[{position}]", list.section, list.key);
            if let Some(field) = problem.key().strip_prefix(&key) {
                place = format!("spec.{}[{index}]{}", list.field, camel_case(&field.replacen('.', ", ", 1)));
            }
            if let Some((before, after)) = message.split_once(&key) {
                let field = |letter: char| letter == '.' || letter == '_' || letter.is_ascii_lowercase();
                message = format!("{before}{resource}{}", after.trim_start_matches(field));
            }
        }
    }
    format!("{place}: {message}")
}
