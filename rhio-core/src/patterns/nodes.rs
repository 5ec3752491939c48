//! Expands the entries of `subscribe.nats_subjects` whose `node` is a pattern. They need no listing from the author.

use super::expansion::Expansion;
use super::facts::{Author, Context};
use super::report::{Outcome, Reason, Report};
use crate::settings::patterns::NODE_VARIABLE;
use crate::settings::router::{Conflict, PeerRef, SubscribeSubject};
use crate::settings::streams::is_jetstream_name;
use crate::subject::Filter;
use crate::subject::map::SubjectMap;

pub fn expand(cx: &Context, expansion: &mut Expansion) {
    for template in &cx.configured.subscribe.subject_patterns {
        let subject = template.subject.as_str();
        let mut report =
            Report::new("subscribe.nats_subjects", template.name.as_deref(), subject, Some(&template.author));
        report.consumers = template.consumers.clone();
        for author in cx.authors(&template.author) {
            let all = &mut expansion.entries.subscribe.nats_subjects;
            let added = instantiate(template, &report, author).map_err(Outcome::Refused).and_then(|entry| {
                check(cx, all, &entry)?;
                all.push(entry);
                Ok(())
            });
            report.add(Some(author), subject, added.err().unwrap_or(Outcome::Matched));
        }
        expansion.reports.push(report);
    }
}

fn instantiate(template: &SubscribeSubject, report: &Report, author: Author) -> Result<SubscribeSubject, Reason> {
    let node = author.title();
    let for_node = |filter: &Filter| parse(filter.as_str().replace(NODE_VARIABLE, &node));
    let subject = for_node(&template.subject)?;
    let local = for_node(&template.local_subject())?;
    let stream = template.stream.replace(NODE_VARIABLE, &node);
    if !is_jetstream_name(&stream) {
        return Err(Reason::Invalid(stream));
    }
    let is_shared = stream == template.stream;
    let mut create = template.create.clone();
    if let Some(create) = &mut create {
        let captured = create.subjects.iter().map(|it| if is_shared { for_all_nodes(it) } else { for_node(it) });
        create.subjects = captured.collect::<Result<_, _>>()?;
        create.shared_filter = is_shared.then(|| for_all_nodes(&template.local_subject())).transpose()?;
    }
    let subjects = SubjectMap::new(&subject, &local).map_err(|_| Reason::Invalid(local.to_string()))?;
    Ok(SubscribeSubject {
        name: Some(report.label(Some(author), template.subject.as_str())),
        pattern: Some(report.name.clone()),
        subjects: if subjects.is_identity() { SubjectMap::default() } else { subjects },
        subject,
        stream,
        author: PeerRef::Key(author.key),
        create,
        ..template.clone()
    })
}

fn for_all_nodes(filter: &Filter) -> Result<Filter, Reason> {
    let tokens = filter.as_str().split('.').map(|token| if token.contains(NODE_VARIABLE) { "*" } else { token });
    parse(tokens.collect::<Vec<_>>().join("."))
}

fn parse(text: String) -> Result<Filter, Reason> {
    Filter::parse(&text).map_err(|_| Reason::Invalid(text))
}

/// Applies the rules that the configuration enforces between listed entries.
fn check(cx: &Context, all: &[SubscribeSubject], entry: &SubscribeSubject) -> Result<(), Outcome> {
    if cx.facts.is_internal(&entry.stream) {
        return Err(Outcome::Refused(Reason::Internal));
    }
    for other in all.iter().filter(|other| other.stream == entry.stream) {
        let is_same_author = other.author.resolve(cx.nodes) == entry.author.resolve(cx.nodes);
        match is_same_author.then(|| entry.conflict(other)).flatten() {
            Some(Conflict::Identical) => return Err(Outcome::Skipped(Reason::OtherEntry)),
            None if other.writes.exclusive == entry.writes.exclusive => {}
            _ => return Err(Outcome::Refused(Reason::Conflict(entry.stream.clone()))),
        }
    }
    Ok(())
}
