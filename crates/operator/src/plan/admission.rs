//! Which service a publication or subscription belongs to, and whether it enters that service's configuration. The
//! daemon refuses an invalid file as a whole, so each resource is checked with the daemon's own rules first.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use rhio_config::Files;

use super::Problem;
use super::config::{check_size, document, entry_field};
use super::entries::{Entry, LISTS, entries};
use crate::api::{CONFLICT_ANNOTATION, Configuration, Resource, SERVICE_ANNOTATION};

/// The reason for refusing both sides of a conflict that has no known winner.
pub const TIED: &str = "AmbiguousConflict";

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
    /// That conflict had no winner.
    pub is_tied: bool,
}

/// Decides on each resource, and returns them by kind and name. `unassigned` names the namespace's resources that
/// belong to no service.
///
/// Of two that conflict, the running one wins: neither a new resource nor an edit displaces one that works. If neither
/// runs or has won before, both are refused, because a restore from a backup resets their ages. A refused resource stays
/// out while its rival is invalid, or a typo there would apply the wrong `allow`. It also stays out if it is restored before its rival.
pub fn admit(
    service: &Configuration,
    mut resources: Vec<Arc<Resource>>,
    unassigned: &[String],
    standing: impl Fn(&Resource) -> Standing,
) -> Vec<Member> {
    resources.sort_by_cached_key(|resource| (!standing(resource).is_running, resource.name.clone()));
    let existing: HashSet<_> = resources.iter().map(ToString::to_string).chain(unassigned.iter().cloned()).collect();
    let undecided = resources.into_iter().map(|resource| {
        let rival = standing(&resource).rival.filter(|rival| existing.contains(rival));
        let missing = resource.restored_rival().filter(|rival| !existing.contains(*rival)).map(rival_missing);
        match missing.map_or_else(|| entries(&resource, service), Err) {
            Ok(entries) => Member { entries, rival, ..Member::new(resource) },
            Err(problem) => Member { refusal: Some(problem), rival, ..Member::new(resource) },
        }
    });
    let (mut waiting, mut refused): (Vec<_>, Vec<_>) = undecided.partition(|member| member.refusal.is_none());
    // The service's own error is not theirs, and keeps the configuration from being applied.
    let is_checkable = check(service, &[]).is_ok();
    reopen_ties(service, &mut waiting, &standing);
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
    refuse_ties(service, &mut members, &mut refused, &standing);
    members.append(&mut refused);
    members.extend(waiting.into_iter().map(|member| {
        let rival = member.rival.as_deref().unwrap_or_default();
        let message = format!("it conflicted with {rival}, which is not applied now; correct or delete one of them");
        let reason = if standing(&member.resource).is_tied { TIED } else { "Conflict" };
        Member { refusal: Some(Problem::new(reason, message)), ..member }
    }));
    // The order of priority changes as resources start, and must not change the file.
    members.sort_by(|a, b| (a.resource.kind, &a.resource.name).cmp(&(b.resource.kind, &b.resource.name)));
    members
}

pub(super) fn rival_missing(rival: &str) -> Problem {
    let remedy = format!("restore that too, or remove the annotation {CONFLICT_ANNOTATION}");
    Problem::new("RivalMissing", format!("before it was restored, it conflicted with {rival}; {remedy}"))
}

/// The entries of the members that are not refused.
pub fn accepted(members: &[Member]) -> impl Iterator<Item = &Entry> + Clone {
    members.iter().filter(|member| member.refusal.is_none()).flat_map(|member| &member.entries)
}

/// Lets tied resources compete again, unless a chain of ties leads to one that is invalid or unassigned.
fn reopen_ties(service: &Configuration, waiting: &mut [Member], standing: &impl Fn(&Resource) -> Standing) {
    let rivals: HashSet<_> = waiting.iter().filter_map(|member| member.rival.clone()).collect();
    let tie = |member: &Member| member.rival.clone().filter(|_| standing(&member.resource).is_tied);
    let valid: HashMap<_, _> = waiting
        .iter()
        .filter(|member| rivals.contains(&member.resource.to_string()) && check(service, &[member]).is_ok())
        .map(|member| (member.resource.to_string(), tie(member)))
        .collect();
    for member in waiting {
        let Some(rival) = tie(member) else { continue };
        let chain = std::iter::successors(Some(&rival), |rival| valid.get(*rival)?.as_ref());
        if chain.take(valid.len() + 1).all(|rival| valid.contains_key(rival)) {
            member.rival = None;
        }
    }
}

/// Refuses the admitted resources that won a conflict by their order alone.
fn refuse_ties(
    service: &Configuration,
    admitted: &mut [Member],
    refused: &mut [Member],
    standing: &impl Fn(&Resource) -> Standing,
) {
    let candidates = admitted.to_vec();
    for loser in refused {
        let earlier = standing(&loser.resource);
        let Some(conflict) = loser.refusal.clone().filter(|it| it.reason == "Conflict") else { continue };
        if loser.rival.is_none() || (loser.rival == earlier.rival && !earlier.is_tied) {
            continue;
        }
        // The daemon's error names only one of the resources that it conflicts with.
        let mut winners = Vec::new();
        bisect(service, candidates.clone(), &mut vec![loser.clone()], &mut winners);
        winners.retain(|winner| winner.rival.is_some());
        if let Some(running) = winners.iter().find(|winner| standing(&winner.resource).is_running) {
            loser.rival = Some(running.resource.to_string());
            continue;
        }
        let tied = |conflict: &Problem| {
            Problem::new(TIED, format!("{conflict}; neither runs until one is corrected or deleted"))
        };
        loser.refusal = Some(tied(&conflict));
        for winner in winners {
            if let Some(member) = admitted.iter_mut().find(|it| Arc::ptr_eq(&it.resource, &winner.resource)) {
                *member = Member { refusal: winner.refusal.as_ref().map(tied), ..winner };
            }
        }
    }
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
    /// The resource that the last member conflicts with.
    names: Option<String>,
}

fn check(service: &Configuration, members: &[&Member]) -> Result<(), Refusal> {
    let config = document(service, members.iter().flat_map(|member| &member.entries));
    check_size(&config).map_err(|problem| Refusal { message: problem.message, names: None })?;
    let error = rhio_config::load_detached(&config.to_string(), Files::new()).err();
    match error.as_ref().and_then(|error| error.problems().first()) {
        Some(problem) => Err(explain(problem, members)),
        None => check_claims(members),
    }
}

/// Refuses a pattern that overlaps an entry of another resource.
fn check_claims(members: &[&Member]) -> Result<(), Refusal> {
    let claims = members.iter().enumerate().flat_map(|(position, member)| {
        member.entries.iter().filter_map(move |entry| Some((position, &member.resource, entry.claim.as_ref()?)))
    });
    for (position, resource, claim) in claims.clone().filter(|(.., claim)| claim.is_dynamic) {
        let mut others = claims.clone().filter(|(at, other, _)| *at != position && other.kind == resource.kind);
        if let Some((at, other, theirs)) = others.find(|(.., theirs)| claim.overlaps(theirs)) {
            let message = format!(
                "\"{}\" of {resource} overlaps \"{}\" of {other}, expected each {} in only one of them",
                claim.names.pattern,
                theirs.names.pattern,
                if resource.kind.has_buckets() { "bucket" } else { "stream" },
            );
            let earlier = if at < position { other } else { resource };
            return Err(Refusal { message, names: Some(earlier.to_string()) });
        }
    }
    Ok(())
}

/// Restates a problem in terms of resources instead of positions in the configuration.
fn explain(problem: &rhio_config::Problem, members: &[&Member]) -> Refusal {
    // The checked text is a single line.
    let mut place = problem.key().to_owned();
    let mut message = problem.message().replace(" in line 1", "");
    let mut names = None;
    for list in LISTS {
        let of_kind = members.iter().filter(|member| member.resource.kind == list.kind);
        let items = of_kind.flat_map(|member| {
            member.entries.iter().filter(|entry| entry.list == list).enumerate().map(|entry| (&member.resource, entry))
        });
        for (position, (resource, (index, entry))) in items.enumerate() {
            let key = format!("{}.{}[{position}]", list.section, list.key);
            let is_last = members.last().is_some_and(|last| Arc::ptr_eq(&last.resource, resource));
            if !is_last && (problem.key().starts_with(&key) || message.contains(&key)) {
                names = Some(resource.to_string());
            }
            if let Some(field) = problem.key().strip_prefix(&key) {
                let field = entry_field(field, &entry.extra_keys).replacen('.', ", ", 1);
                place = match field.as_str() {
                    ", node" => "spec.node".to_owned(),
                    _ => format!("spec.{}[{index}]{field}", list.field),
                };
            }
            if let Some((before, after)) = message.split_once(&key) {
                let field = |letter: char| letter == '.' || letter == '_' || letter.is_ascii_lowercase();
                message = format!("{before}{resource}{}", after.trim_start_matches(field));
            }
        }
    }
    Refusal { message: format!("{place}: {message}"), names }
}
