//! What a stream's configuration implies about its subjects and its gaps. No IO.
//!
//! A stream need not hold the subjects that it captures: it may transform them, or source messages from other streams.

use rhio_core::subject::Filter;

use super::types::{DiscardPolicy, RetentionPolicy, StreamConfig, SubjectTransform};

/// Whether a stream may hold a message under a filter. `true` when in doubt.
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

/// The intersections of a filter with the stream's subjects.
fn captured(config: &StreamConfig, filter: &Filter) -> impl Iterator<Item = Filter> {
    config.subjects.iter().filter_map(move |subject| Filter::parse(subject).ok()?.intersection(filter))
}

/// The subjects that a transform changes. An empty source stands for all.
fn source(transform: &SubjectTransform) -> Option<Filter> {
    let source = if transform.source.is_empty() { ">" } else { transform.source.as_str() };
    Filter::parse(source).ok()
}

/// Whether every gap in the sequence numbers is a lost message that matched `filter`. That needs a stream that holds
/// nothing else, and that neither replaces messages nor removes fired schedules. A mirror has its origin's sequences,
/// including some that it never had.
pub(crate) fn gaps_mean_loss(config: &StreamConfig, filter: &Filter) -> bool {
    let covers = |subject: &String| Filter::parse(subject).is_ok_and(|subject| filter.covers(&subject));
    let own = config.sources.is_none() && config.subject_transform.is_none();
    let is_all = filter.as_str() == ">" || own && config.subjects.iter().all(covers);
    config.mirror.is_none() && !replaces(config) && is_all
}

/// Whether messages are removed because newer ones replace them, or because their schedule has fired.
pub(crate) fn replaces(config: &StreamConfig) -> bool {
    config.max_messages_per_subject > 0 || config.allow_rollup || config.allow_message_schedules
}

/// Whether gaps are normal for a stream: values are replaced, a queue is consumed, or a mirror starts late.
pub(crate) fn has_normal_gaps(config: &StreamConfig) -> bool {
    replaces(config) || config.mirror.is_some() || !matches!(config.retention, RetentionPolicy::Limits)
}

/// Whether a stream's limits remove its oldest messages, read or not.
pub(crate) fn is_limited(config: &StreamConfig) -> bool {
    let drops = matches!(config.discard, DiscardPolicy::Old) && (config.max_messages > 0 || config.max_bytes > 0);
    drops || !config.max_age.is_zero()
}

/// The destination of the stream's subject transform, if it rewrites any captured subject under a filter.
pub(crate) fn transform_destination<'a>(config: &'a StreamConfig, filter: &Filter) -> Option<&'a str> {
    let transform = config.subject_transform.as_ref()?;
    let changed = source(transform)?;
    let applies = captured(config, filter).any(|captured| changed.overlaps(&captured));
    (applies && transform.destination != transform.source).then_some(transform.destination.as_str())
}

/// A filter that covers a transform's output; `None` if that is unknown.
fn image(destination: &str) -> Option<Filter> {
    let lower = destination.to_ascii_lowercase();
    // These turn one token into any number of tokens.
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
    fn a_stream_may_hold_the_output_of_its_transform() {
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
        assert!(may_hold(&config("raw.x", "s.x"), &filter("raw.y")), "a subject outside the transform");
        for source in ["", "raw.>", "raw.*"] {
            assert!(!may_hold(&config(source, "s.x"), &filter("raw.*")), "all subjects are rewritten");
        }
        assert!(may_hold(&config("raw.*", "s.x"), &filter("raw.>")), "some subjects are not rewritten");
        assert!(may_hold(&config("raw.>", "raw.>"), &filter("raw.>")), "the identity transform");
    }

    #[test]
    fn gaps_are_losses_only_without_another_explanation() {
        let are_losses = |change: fn(&mut StreamConfig), wanted: &str| {
            let mut config = StreamConfig { subjects: vec!["s.>".into(), "t".into()], ..StreamConfig::default() };
            change(&mut config);
            gaps_mean_loss(&config, &filter(wanted))
        };
        assert!(are_losses(|_| {}, ">"));
        assert!(!are_losses(|_| {}, "s.>"), "a missing sequence may have had the subject t");
        assert!(are_losses(|config| config.subjects.truncate(1), "s.>"));
        assert!(!are_losses(|config| config.max_messages_per_subject = 1, ">"), "older values are replaced");
        assert!(!are_losses(|config| config.allow_rollup = true, ">"), "so are older objects");
        assert!(!are_losses(|config| config.allow_message_schedules = true, ">"), "a fired schedule is removed");
        assert!(
            !are_losses(|config| config.mirror = Some(Default::default()), ">"),
            "a mirror may start late, or filter"
        );
        assert!(are_losses(|config| config.retention = RetentionPolicy::WorkQueue, ">"));
        let changed = |config: &mut StreamConfig| {
            config.subjects.truncate(1);
            config.subject_transform = Some(SubjectTransform { source: "a.>".into(), destination: "b.>".into() });
        };
        assert!(!are_losses(changed, "s.>"));
    }

    #[test]
    fn normal_gaps_differ_from_removal_by_limits() {
        let of = |change: fn(&mut StreamConfig)| {
            let mut config = StreamConfig::default();
            change(&mut config);
            (has_normal_gaps(&config), is_limited(&config))
        };
        assert_eq!(of(|_| {}), (false, false));
        assert_eq!(of(|config| config.max_messages = 5), (false, true));
        assert_eq!(of(|config| (config.max_messages, config.discard) = (5, DiscardPolicy::New)), (false, false));
        assert_eq!(of(|config| config.max_age = std::time::Duration::from_secs(1)), (false, true));
        assert_eq!(of(|config| config.max_messages_per_subject = 1), (true, false));
        assert_eq!(of(|config| config.retention = RetentionPolicy::Interest), (true, false));
    }

    #[test]
    fn a_transform_counts_only_for_the_subjects_that_it_rewrites() {
        assert_eq!(transform_destination(&config("raw.>", "s.>"), &filter("raw.a")), Some("s.>"));
        assert_eq!(transform_destination(&config("", "s.>"), &filter("raw.a")), Some("s.>"));
        assert_eq!(transform_destination(&config("raw.b.>", "s.>"), &filter("raw.a")), None);
        assert_eq!(transform_destination(&config("", "s.>"), &filter("other")), None, "it is not captured");
        assert_eq!(transform_destination(&config("raw.>", "raw.>"), &filter("raw.a")), None);
    }
}
