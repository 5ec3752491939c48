//! What a stream holds is not what it captures: it may change subjects, or take them from elsewhere.

use rhio_core::subject::Filter;

use super::types::{DiscardPolicy, RetentionPolicy, StreamConfig, SubjectTransform};

/// Whether a stream may hold anything under a filter. In doubt it may.
pub(crate) fn may_hold(config: &StreamConfig, filter: &Filter) -> bool {
    // A mirror or a stream with sources may hold any subject.
    if config.mirror.is_some() || config.sources.as_ref().is_some_and(|sources| !sources.is_empty()) {
        return true;
    }
    let transform = config.subject_transform.as_ref();
    let changed = transform.and_then(source);
    let stays = |captured: Filter| !changed.as_ref().is_some_and(|changed| changed.covers(&captured));
    let image = transform.map(|transform| image(&transform.destination));
    captured(config, filter).any(stays) || image.is_some_and(|image| image.is_none_or(|image| image.overlaps(filter)))
}

/// What a stream captures of the subjects under a filter.
fn captured(config: &StreamConfig, filter: &Filter) -> impl Iterator<Item = Filter> {
    config.subjects.iter().filter_map(move |subject| Filter::parse(subject).ok()?.intersection(filter))
}

/// The subjects that a transform changes. An empty source stands for all.
fn source(transform: &SubjectTransform) -> Option<Filter> {
    let source = if transform.source.is_empty() { ">" } else { transform.source.as_str() };
    Filter::parse(source).ok()
}

/// Whether every sequence number that a stream no longer holds was a message under a filter that the stream lost: nothing
/// else is in the stream, and it does not forget messages because newer ones replace them, or because they have fired. A
/// mirror has the numbers of its origin, also where it has never had a message.
pub(crate) fn tells_losses(config: &StreamConfig, filter: &Filter) -> bool {
    let covers = |subject: &String| Filter::parse(subject).is_ok_and(|subject| filter.covers(&subject));
    let own = config.sources.is_none() && config.subject_transform.is_none();
    let is_all = filter.as_str() == ">" || own && config.subjects.iter().all(covers);
    config.mirror.is_none() && !replaces(config) && is_all
}

/// Whether messages go because newer ones replace them, or because they have fired.
pub(crate) fn replaces(config: &StreamConfig) -> bool {
    config.max_messages_per_subject > 0 || config.allow_rollup || config.allow_message_schedules
}

/// Whether a stream lacks numbers because it works as it is meant to: older values are replaced, a queue is worked off, and a
/// mirror may begin late.
pub(crate) fn forgets_by_design(config: &StreamConfig) -> bool {
    replaces(config) || config.mirror.is_some() || !matches!(config.retention, RetentionPolicy::Limits)
}

/// Whether a stream drops its oldest messages, read or not.
pub(crate) fn is_limited(config: &StreamConfig) -> bool {
    let drops = matches!(config.discard, DiscardPolicy::Old) && (config.max_messages > 0 || config.max_bytes > 0);
    drops || !config.max_age.is_zero()
}

/// What a stream changes the subjects to that it captures under a filter, as it is configured; `None` when it leaves them as
/// they are.
pub(crate) fn changes<'a>(config: &'a StreamConfig, filter: &Filter) -> Option<&'a str> {
    let transform = config.subject_transform.as_ref()?;
    let changed = source(transform)?;
    let applies = captured(config, filter).any(|captured| changed.overlaps(&captured));
    (applies && transform.destination != transform.source).then_some(transform.destination.as_str())
}

/// The subjects that a transform makes; `None` when they can't be told.
fn image(destination: &str) -> Option<Filter> {
    let lower = destination.to_ascii_lowercase();
    // These make any number of tokens of one.
    if ["split", "slice"].iter().any(|function| lower.contains(function)) {
        return None;
    }
    let token =
        |token: &'_ str| if token.contains("{{") || token.starts_with('$') { "*".to_owned() } else { token.to_owned() };
    let tokens: Vec<String> = destination.split('.').map(token).collect();
    Filter::parse(&tokens.join(".")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(source: &str, destination: &str) -> StreamConfig {
        let subject_transform = Some(SubjectTransform { source: source.into(), destination: destination.into() });
        StreamConfig { subjects: vec!["raw.>".into()], subject_transform, ..StreamConfig::default() }
    }

    fn filter(text: &str) -> Filter {
        Filter::parse(text).unwrap()
    }

    #[test]
    fn a_stream_may_hold_what_it_makes_of_subjects() {
        for (destination, wanted, held) in [
            ("s.>", "s.>", true),
            ("s.>", "t.>", false),
            ("s.$1.x", "s.a.x", true),
            ("s.{{wildcard(1)}}.x", "s.a.x", true),
            ("s.{{partition(3,1)}}", "t.*", false),
            ("{{SplitFromLeft(1,2)}}", "t.a.b", true),
        ] {
            assert_eq!(may_hold(&config("raw.>", destination), &filter(wanted)), held, "{destination} for {wanted}");
        }
        assert!(may_hold(&config("raw.x", "s.x"), &filter("raw.y")), "what is not changed");
        for source in ["", "raw.>", "raw.*"] {
            assert!(!may_hold(&config(source, "s.x"), &filter("raw.*")), "what is changed away");
        }
        assert!(may_hold(&config("raw.*", "s.x"), &filter("raw.>")), "some of it stays");
        assert!(may_hold(&config("raw.>", "raw.>"), &filter("raw.>")), "it becomes itself");
    }

    #[test]
    fn what_is_missing_tells_of_losses_only_where_nothing_else_explains_it() {
        let tells = |change: fn(&mut StreamConfig), wanted: &str| {
            let mut config = StreamConfig { subjects: vec!["s.>".into(), "t".into()], ..StreamConfig::default() };
            change(&mut config);
            tells_losses(&config, &filter(wanted))
        };
        assert!(tells(|_| {}, ">"));
        assert!(!tells(|_| {}, "s.>"), "a number that is missing may have been of t");
        assert!(tells(|config| config.subjects.truncate(1), "s.>"));
        assert!(!tells(|config| config.max_messages_per_subject = 1, ">"), "older values are replaced");
        assert!(!tells(|config| config.allow_rollup = true, ">"), "so are older objects");
        assert!(!tells(|config| config.allow_message_schedules = true, ">"), "a schedule goes when it has fired");
        assert!(!tells(|config| config.mirror = Some(Default::default()), ">"), "it may begin late, or leave some out");
        assert!(tells(|config| config.retention = RetentionPolicy::WorkQueue, ">"));
        let changed = |config: &mut StreamConfig| {
            config.subjects.truncate(1);
            config.subject_transform = Some(SubjectTransform { source: "a.>".into(), destination: "b.>".into() });
        };
        assert!(!tells(changed, "s.>"));
    }

    #[test]
    fn what_a_stream_forgets_by_design_is_told_from_what_its_limits_take() {
        let of = |change: fn(&mut StreamConfig)| {
            let mut config = StreamConfig::default();
            change(&mut config);
            (forgets_by_design(&config), is_limited(&config))
        };
        assert_eq!(of(|_| {}), (false, false));
        assert_eq!(of(|config| config.max_messages = 5), (false, true));
        assert_eq!(of(|config| (config.max_messages, config.discard) = (5, DiscardPolicy::New)), (false, false));
        assert_eq!(of(|config| config.max_age = std::time::Duration::from_secs(1)), (false, true));
        assert_eq!(of(|config| config.max_messages_per_subject = 1), (true, false));
        assert_eq!(of(|config| config.retention = RetentionPolicy::Interest), (true, false));
    }

    #[test]
    fn a_change_counts_where_it_applies() {
        assert_eq!(changes(&config("raw.>", "s.>"), &filter("raw.a")), Some("s.>"));
        assert_eq!(changes(&config("", "s.>"), &filter("raw.a")), Some("s.>"));
        assert_eq!(changes(&config("raw.b.>", "s.>"), &filter("raw.a")), None);
        assert_eq!(changes(&config("", "s.>"), &filter("other")), None, "it is not captured");
        assert_eq!(changes(&config("raw.>", "raw.>"), &filter("raw.a")), None);
    }
}
