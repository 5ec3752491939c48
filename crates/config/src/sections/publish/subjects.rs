//! The entries of `publish.nats_subjects`.

use rhio_core::settings::router::{ConsumerPatterns, PublishSubject, SharedConsumers};
use rhio_core::signed::Signatures;
use rhio_core::subject::Filter;

use super::{SUBSCRIBERS, allow};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item};
use crate::sections::context::Context;
use crate::sections::filters;
use crate::types::{Choice, Raw, array_of};
use crate::values;

keys! {
    pub KEYS;
    /// Published subjects. Two filters on one stream must be disjoint or nested.
    pub LIST: Key = raw("publish.nats_subjects", &Raw { expected: "a list of subjects", schema: array_of });
    /// [Name](#names) in status.
    NAME: Key<String> = key("publish.nats_subjects[].name", &values::NAME);
    /// Subject filter; `*` and `>` are wildcards.
    SUBJECT: Key<Filter> = key("publish.nats_subjects[].subject", &values::SUBJECT).required();
    /// Source stream.
    STREAM: Key<String> = key("publish.nats_subjects[].stream", &values::STREAM).required();
    /// [Application signatures](../guides/signing.md#enforce-signatures): `check`, `require` or `ignore`.
    SIGNATURES: Key<Signatures> = key("publish.nats_subjects[].signatures", &POLICIES).default("check").needs_value();
    /// The only peers that may read, by name or public key. Empty: nobody.
    ALLOW: Key = raw("publish.nats_subjects[].allow", &values::PEERS).default_doc("per `access`").nobody_if_empty();
    /// Subscribers [served directly](../guides/forwarding.md#many-subscribers), 1 to 1024.
    MAX_DIRECT: Key<u32> = key("publish.nats_subjects[].max_direct", &SUBSCRIBERS).default("8");
    /// Durable consumers that subscribers may [follow](../operations/consumer-failover.md): up to 64 names, in which `*`
    /// matches any characters.
    CONSUMERS: Key<ConsumerPatterns> = key("publish.nats_subjects[].consumers", &filters::CONSUMER_PATTERNS);
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, PublishSubject)> {
    let table = item.table("a subject with its stream")?;
    let name = NAME.get(&table);
    let subject = SUBJECT.get(&table);
    let stream = context.stream(&table, &STREAM, false);
    let allow = allow(&table, &ALLOW, context);
    let max_direct = MAX_DIRECT.value(&table);
    let signatures = SIGNATURES.value(&table);
    let consumers = SharedConsumers::with_all_readers(CONSUMERS.value(&table));
    let at = SUBJECT.at(&table);
    table.done();
    let entry = PublishSubject {
        name,
        pattern: None,
        subject: subject?,
        stream: stream?,
        allow,
        max_direct,
        signatures,
        consumers,
    };
    Some((at, entry))
}

const POLICIES: Choice<Signatures> =
    Choice(&[("check", Signatures::Check), ("require", Signatures::Require), ("ignore", Signatures::Ignore)]);
