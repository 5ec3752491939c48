//! The entries of `subscribe.nats_subjects`.

use std::time::UNIX_EPOCH;

use rhio_core::settings::router::{ConsumerPatterns, OnMissingMessage, Start, SubscribeSubject};
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use serde_json::json;

use super::variables::Variables;
use super::{author, create, with_author, write_options};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item};
use crate::sections::context::Context;
use crate::sections::{filters, patterns};
use crate::types::{Choice, Raw, Text, array_of};
use crate::units::integer;
use crate::values;

/// The subjects of the state stream and of NATS itself. A message that is written to one of them is a request.
const RESERVED: [&str; 5] = ["$RHIO.>", "$JS.>", "$SYS.>", "$JSC.>", "$NRG.>"];

keys! {
    pub KEYS;
    /// Subscribed subjects. Two subscriptions to one author into one stream may overlap, but not with the same `subject`.
    /// If their `start` differs, one must be `all`. If they map to the same local subjects, their mappings must be equal.
    pub LIST: Key = raw("subscribe.nats_subjects", &ENTRIES);
    /// [Name](#names) in status and for `rhio pause`, `resume` and `resync`.
    NAME: Key<String> = key("subscribe.nats_subjects[].name", &values::NAME);
    /// Subject filter, which may be narrower or wider than the publication's.
    SUBJECT: Key<Filter> = key("subscribe.nats_subjects[].subject", &values::SUBJECT).required();
    /// Destination stream; it must capture the local subjects.
    STREAM: Key<String> = key("subscribe.nats_subjects[].stream", &values::STREAM).required();
    /// The author's [name](#names), or a [pattern](#patterns) of names.
    NODE: Key = raw("subscribe.nats_subjects[].node", &patterns::NODE).default_doc("required, or `public_key`");
    /// The author's public key.
    PUBLIC_KEY: Key = raw("subscribe.nats_subjects[].public_key", &values::PUBLIC_KEY)
        .default_doc("required, or `node`");
    /// Where a new subscription begins: `all`, `new`, an RFC 3339 time, or a sequence number of the source stream.
    START: Key<Start> = key("subscribe.nats_subjects[].start", &POSITION).default("all");
    /// `subject` with another literal prefix, such as `hamburg.s.>` for `s.>`. It must not overlap `$RHIO.>`, `$JS.>`,
    /// `$JSC.>`, `$NRG.>` or `$SYS.>`.
    LOCAL_SUBJECT: Key<Filter> = key("subscribe.nats_subjects[].local_subject", &values::SUBJECT)
        .default_doc("`subject`");
    /// `wait` or `skip` when the author is unreachable and no replica has the next message.
    MISSING: Key<OnMissingMessage> = key("subscribe.nats_subjects[].missing", &GAP_POLICIES).default("wait");
    /// Declares that only this node writes to the stream, which
    /// [enforces order and prevents duplicates](../guides/streams.md#order-and-duplicates). All subscriptions into the
    /// stream must agree.
    EXCLUSIVE: Key<bool> = key("subscribe.nats_subjects[].exclusive", &values::BOOLEAN).default("false");
    /// Adds `Nats-Msg-Id`, which prevents duplicates within the stream's duplicate window. Not with `exclusive`.
    DEDUPLICATE: Key<bool> = key("subscribe.nats_subjects[].deduplicate", &values::BOOLEAN).default("false");
    /// Keeps one message in flight, unless `exclusive` or the stream's `allow_batched` already enforces order.
    STRICT_ORDER: Key<bool> = key("subscribe.nats_subjects[].strict_order", &values::BOOLEAN).default("false");
    /// [Pauses](../guides/control.md#pause-and-resume) the subscription. `rhio resume` does not override it.
    PAUSED: Key<bool> = key("subscribe.nats_subjects[].paused", &values::BOOLEAN).default("false");
    /// Durable consumers to [follow](../operations/consumer-failover.md), among those that the publication shares. Needs
    /// NATS 2.14.
    CONSUMERS: Key<ConsumerPatterns> = key("subscribe.nats_subjects[].consumers", &filters::CONSUMER_PATTERNS);
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, SubscribeSubject)> {
    let table = item.table("a subject with stream, and node or public_key")?;
    let name = NAME.get(&table);
    let subject = SUBJECT.get(&table);
    let stream = context.stream(&table, &STREAM, true);
    let author = author(&table, &NODE, &PUBLIC_KEY, context);
    let missing = MISSING.value(&table);
    let start = START.value(&table);
    let subjects = match LOCAL_SUBJECT.item(&table) {
        Some(item) => subject_map(&item, subject.as_ref()),
        None => Some(SubjectMap::default()),
    };
    let writes = write_options(&table, &EXCLUSIVE, &DEDUPLICATE, &STRICT_ORDER);
    let paused = PAUSED.value(&table);
    let consumers = CONSUMERS.value(&table);
    let variables = Variables::of_subject(&table, &NODE);
    for item in [SUBJECT.name(), STREAM.name(), LOCAL_SUBJECT.name()].into_iter().filter_map(|key| table.get(key)) {
        variables.check_text(&item);
    }
    let create = create::decode(&table, &variables);
    let at = SUBJECT.at(&table);
    table.done();
    let entry = SubscribeSubject {
        name,
        pattern: None,
        subject: subject?,
        source_stream: None,
        stream: stream?,
        author: author?,
        missing,
        start,
        subjects: subjects?,
        writes: writes?,
        create,
        consumers,
        paused,
    };
    Some((at, entry))
}

fn subject_map(item: &Item, source: Option<&Filter>) -> Option<SubjectMap> {
    let local = LOCAL_SUBJECT.decode(item)?;
    let source = source?;
    let is_hit = |reserved: &&str| Filter::parse(reserved).is_ok_and(|reserved| reserved.overlaps(&local));
    let why = match (SubjectMap::new(source, &local), RESERVED.into_iter().find(is_hit)) {
        (Ok(map), _) if map.is_identity() => return Some(SubjectMap::default()),
        (Ok(map), None) => return Some(map),
        (Ok(_), Some(reserved)) => {
            format!(
                "overlaps the reserved subjects \"{reserved}\", expected a subject with another literal first token"
            )
        }
        (Err(error), _) => format!("is not a mapping of \"{source}\": it {error}"),
    };
    item.reject(format!("\"{local}\" {why}"))
}

const ENTRIES: Raw = Raw { expected: "a list of subjects", schema: |entry| array_of(with_author(entry)) };
const GAP_POLICIES: Choice<OnMissingMessage> =
    Choice(&[("wait", OnMissingMessage::Wait), ("skip", OnMissingMessage::Skip)]);

const POSITION: Text<Start> = Text {
    expected: "all, new, an RFC 3339 time such as 2026-01-31T12:00:00Z, or a sequence number from 1",
    parse: start,
    schema: || {
        let pattern = "^(all|new|[1-9][0-9]*|[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9:.]+([Zz]|[+-][0-9]{2}:[0-9]{2}))$";
        json!({"type": ["string", "integer"], "pattern": pattern, "minimum": 1})
    },
};

fn start(text: &str) -> Result<Start, &'static str> {
    if text.eq_ignore_ascii_case("all") {
        Ok(Start::All)
    } else if text.eq_ignore_ascii_case("new") {
        Ok(Start::New)
    } else if let Some(time) = rhio_dates::parse_rfc3339(text) {
        let nanos = time.duration_since(UNIX_EPOCH).ok().and_then(|elapsed| elapsed.as_nanos().try_into().ok());
        nanos.map(Start::Time).ok_or("is not between the years 1970 and 2554")
    } else {
        integer(text, 1, u64::MAX).map(Start::Sequence).map_err(|_| "is not a start position")
    }
}
