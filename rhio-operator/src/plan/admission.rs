//! Which resources enter a service's configuration. The daemon refuses an invalid file as a whole, so each resource is
//! checked with the daemon's own rules first.

use std::collections::HashSet;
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
    /// The resource that it conflicts with, as `Kind/name`.
    pub rival: Option<String>,
}

impl Member {
    /// A member that nothing is decided about.
    pub fn new(resource: Arc<Resource>) -> Self {
        Self { resource, entries: Vec::new(), refusal: None, rival: None }
    }
}

/// What was decided earlier about a resource's current generation.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// The daemon has loaded it.
    pub is_running: bool,
    /// It was refused for a conflict with this resource.
    pub rival: Option<String>,
}

/// Decides on each resource, and returns them by kind and name. `unassigned` names the namespace's resources that
/// belong to no service.
///
/// Of two that conflict, the running one wins, else the older: neither a new resource nor an edit displaces one that
/// works. The loser stays out while the winner is invalid, or a typo there would apply the loser's `allow`.
pub fn admit(
    service: &Configuration,
    mut resources: Vec<Arc<Resource>>,
    unassigned: &[String],
    standing: impl Fn(&Resource) -> Standing,
) -> Vec<Member> {
    resources.sort_by_cached_key(|resource| (!standing(resource).is_running, resource.created, resource.name.clone()));
    let existing: HashSet<_> = resources.iter().map(ToString::to_string).chain(unassigned.iter().cloned()).collect();
    let undecided = resources.into_iter().map(|resource| {
        let rival = standing(&resource).rival.filter(|rival| existing.contains(rival));
        match entries(&resource, service) {
            Ok(entries) => Member { entries, rival, ..Member::new(resource) },
            Err(problem) => Member { refusal: Some(problem), rival, ..Member::new(resource) },
        }
    });
    let (mut waiting, mut refused): (Vec<_>, Vec<_>) = undecided.partition(|member| member.refusal.is_none());
    // The service's own error is not theirs, and keeps the configuration from being applied.
    let is_checkable = check(service, &[]).is_ok();
    let mut members: Vec<Member> = Vec::new();
    loop {
        let admitted: HashSet<_> = members.iter().map(|member| member.resource.to_string()).collect();
        let is_next =
            |member: &mut Member| member.rival.as_ref().is_none_or(|rival| is_checkable && admitted.contains(rival));
        let mut candidates: Vec<_> = waiting.extract_if(.., is_next).map(|it| Member { rival: None, ..it }).collect();
        match (candidates.is_empty(), is_checkable) {
            (true, _) => break,
            (false, true) => bisect(service, candidates, &mut members, &mut refused),
            (false, false) => members.append(&mut candidates),
        }
    }
    members.append(&mut refused);
    members.extend(waiting.into_iter().map(|member| {
        let rival = member.rival.as_deref().unwrap_or_default();
        let message = format!("it conflicted with {rival}, which is not applied now; correct or delete one of them");
        Member { refusal: Some(Problem::new("Conflict", message)), ..member }
    }));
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
    let Err(together) = check(service, &accepted.iter().chain(&candidates).collect::<Vec<_>>()) else {
        return accepted.append(&mut candidates);
    };
    if candidates.len() > 1 {
        let second = candidates.split_off(candidates.len() / 2);
        bisect(service, candidates, accepted, refused);
        return bisect(service, second, accepted, refused);
    }
    let Some(member) = candidates.pop() else { return };
    refused.push(match check(service, &[&member]) {
        Ok(()) => Member { refusal: Some(Problem::new("Conflict", together.message)), rival: together.names, ..member },
        Err(alone) => Member { refusal: Some(Problem::invalid(alone.message)), ..member },
    });
}

/// Why the daemon would refuse a configuration.
struct Refusal {
    message: String,
    /// The resource that the message names.
    names: Option<String>,
}

fn check(service: &Configuration, members: &[&Member]) -> Result<(), Refusal> {
    let config = document(service, members.iter().flat_map(|member| &member.entries));
    if format!("{config:#}").len() > MAX_CONFIG {
        let message = format!("the service's configuration would exceed {MAX_CONFIG} bytes; use a second RhioService");
        return Err(Refusal { message, names: None });
    }
    let error = rhio::config::validate(&config.to_string()).err();
    match error.as_ref().and_then(|error| error.problems().first()) {
        Some(problem) => Err(explain(problem, members)),
        None => Ok(()),
    }
}

/// Restates a problem in terms of resources instead of positions in the configuration.
fn explain(problem: &rhio::config::Problem, members: &[&Member]) -> Refusal {
    // The checked text is a single line.
    let (mut place, mut message) = (problem.key().to_owned(), problem.message().replace(" in line 1", ""));
    let mut names = None;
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
                names = Some(resource.to_string());
            }
        }
    }
    Refusal { message: format!("{place}: {message}"), names }
}
