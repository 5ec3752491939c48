//! Decides what cannot move, and with which settings the rest does. No IO.

use rhio_core::subject::Filter;
use rhio_core::subject::capture;
use rhio_core::subject::capture::SubjectsError;
use rhio_nats::consumers::{ConsumerSnapshot, Mode};
use rhio_nats::jetstream::settings::{application_metadata, is_unset, republished};
use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::{Config, Description};
use rhio_replication::consumer_config::{differing_setting, paused_until};
use rhio_replication::status::State;
use rhio_replication::status::text::counted;
use serde_json::Value;

use super::order;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::roles::ConsumerIntent;
use crate::settings::Overrides;
use crate::subscriber::consumers::{derive, unmovable};
use crate::wire::Report;

/// The advisories that NATS lets a stream capture.
const ADVISORIES: [&str; 2] = ["$JS.EVENT.>", "$SYS.ACCOUNT.>"];

/// Why a planned move cannot take a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This may change by itself.
    Wait(String),
    Gap(String),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Wait(error.to_string())
    }
}

/// A setting of the source that a promoted stream cannot have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsupportedSetting {
    pub setting: &'static str,
    pub reason: &'static str,
}

impl UnsupportedSetting {
    pub fn gap(self) -> String {
        format!("{}; add the stream to 'exclude', and create it here after the move", self.reason)
    }
}

/// The source is untrusted, so it gets no subject through which it could reach an API of NATS or rhio.
pub fn unsupported_settings(source: &Description, inbox_prefix: &str) -> Vec<UnsupportedSetting> {
    let has = |setting: &str| source.config.get(setting).is_some_and(|value| !is_unset(value));
    let is_reserved = |subject: &Filter| {
        matches!(capture::derive("", std::slice::from_ref(subject), inbox_prefix), Err(SubjectsError::Reserved(_)))
    };
    let is_advisory = |it: &Filter| ADVISORIES.iter().any(|all| Filter::parse(all).is_ok_and(|all| all.covers(it)));
    let all = [
        ("allow_msg_counter", has("allow_msg_counter"), "NATS cannot make a mirror a counter"),
        ("mirror", has("mirror"), "NATS cannot make a mirror follow another stream"),
        (
            "sources",
            has("sources") && !source.can_resume_sources(),
            "it has removed messages or has an external source, so NATS could not continue its sources",
        ),
        (
            "subjects",
            order::subjects(&source.config).iter().any(|it| is_reserved(it) && !is_advisory(it)),
            "it captures subjects of NATS or rhio",
        ),
        (
            "republish",
            republished(&source.config).is_some_and(|it| it != Filter::all() && is_reserved(&it)),
            "it republishes to subjects of NATS or rhio",
        ),
    ];
    all.into_iter()
        .filter(|(_, is_met, _)| *is_met)
        .map(|(setting, _, reason)| UnsupportedSetting { setting, reason })
        .collect()
}

/// The source's configuration, without its unsupported settings and with the operator's overrides.
pub fn promoted(
    source: &Description,
    local: &Description,
    overrides: &Overrides,
    unsupported_settings: &[UnsupportedSetting],
) -> Config {
    let mut config = source.config.clone();
    config.retain(|key, _| unsupported_settings.iter().all(|unsupported| unsupported.setting != key));
    config.insert("name".to_owned(), local.text("name").into());
    if let Some(metadata) = config.get_mut("metadata") {
        *metadata = application_metadata(metadata);
    }
    if ["subjects", "sources"].iter().all(|key| config.get(*key).is_none_or(is_unset)) {
        config.insert("subjects".to_owned(), fence::unused_subjects(local.text("name")));
    }
    // A replicated mirror cannot have it, and NATS cannot update it.
    config.remove("persist_mode");
    config.extend(local.config.get_key_value("persist_mode").map(|(key, value)| (key.clone(), value.clone())));
    config.extend(overrides.iter().map(|(key, value)| ((*key).to_owned(), serde_json::json!(value))));
    if !local.is_clustered {
        config.insert("num_replicas".to_owned(), 1.into());
    }
    config
}

/// A note on the source's consumers that do not follow. Fails if the stream keeps its messages only for its consumers.
pub fn left_out(mirror: &Mirror, source: &Report) -> Result<Option<String>, String> {
    let count = source.consumers.left_out(&mirror.consumers);
    let note =
        (count > 0).then(|| format!("'consumers' leaves out {} of the source", counted(count, "durable consumer")));
    let is_interest = source.config.get("retention").is_some_and(|retention| retention == "interest");
    match note {
        Some(note) if is_interest && source.state.messages > 0 => {
            Err(format!("{note}, whose messages would be dropped; select them at both sites"))
        }
        note => Ok(note),
    }
}

/// Why a mirror could not take over, as far as that is known without a request.
pub fn unready(mirror: &Mirror, inbox_prefix: &str) -> Option<String> {
    match mirror.status.report().state {
        State::Active => {}
        State::Waiting(cause) => return Some(cause.to_string()),
        State::Starting => return Some("it is starting".to_owned()),
        State::Paused => return Some("it is paused".to_owned()),
    }
    let Some(report) = mirror.last_report() else { return Some("it is starting".to_owned()) };
    let unsupported =
        unsupported_settings(&report.description(), inbox_prefix).first().map(|unsupported| unsupported.gap());
    let followed = mirror.followed_consumers().into_iter().find(|consumer| consumer.ready == Some(false));
    let consumer = followed.map(|it| format!("consumer '{}': {}", it.name, it.reason.unwrap_or_default()));
    mirror
        .conditions()
        .first()
        .map(ToString::to_string)
        .or(unsupported)
        .or(consumer)
        .or_else(|| left_out(mirror, &report).err())
}

/// One of the source's consumers, and its copy.
pub struct Pair<'a> {
    pub original: &'a ConsumerSnapshot,
    pub copy: Option<&'a ConsumerSnapshot>,
    pub local: &'a Description,
}

impl<'a> Pair<'a> {
    /// The copy, if it has the original's settings.
    pub fn checked_copy(&self) -> Result<&'a ConsumerSnapshot, Refusal> {
        let Self { original, copy, local } = *self;
        let about = |what: &str| format!("consumer '{}' {what}", original.name);
        let cannot_move = |reason: String| Refusal::Gap(about(&format!("cannot move: {reason}")));
        let wanted = derive(original, local.replicas()).map_err(cannot_move)?;
        if let Some(reason) = unmovable(original) {
            return Err(cannot_move(reason.to_owned()));
        }
        let copy = copy.ok_or_else(|| Refusal::Wait(about("has no copy yet")))?;
        if !copy.is_standby {
            return Err(Refusal::Gap(about("is active here; delete it, and it follows the source's")));
        }
        match differing_setting(&original.config, &wanted, &copy.config) {
            Some(setting) => Err(Refusal::Wait(about(&format!("has another '{setting}' here")))),
            None => Ok(copy),
        }
    }

    /// How it continues, if that neither skips nor repeats a message. The source was fenced `demoted_for` nanoseconds ago.
    pub fn planned(&self, demoted_for: u64) -> Result<ConsumerIntent, Refusal> {
        let Self { original, local, .. } = *self;
        let copy = self.checked_copy()?;
        let about = |what: &str| format!("consumer '{}' {what}", original.name);
        let pause = paused_until(original);
        if !original.is_standby && pause.is_none() {
            return Err(Refusal::Gap(about("is active at the source; run `rhio demote` there")));
        }
        let unacknowledged = counted(original.ack_pending, "unacknowledged message");
        let ack_wait = original.config.get("ack_wait").and_then(Value::as_u64).filter(|wait| *wait > 0);
        if original.ack_pending > 0 && ack_wait.is_none_or(|wait| demoted_for < wait) {
            return Err(Refusal::Wait(about(&format!("has {unacknowledged}, which a worker may still be processing"))));
        }
        let within_stream = |position: u64| position.min(local.state.last + 1).max(local.state.first);
        if within_stream(copy.position()) != within_stream(original.position()) {
            return Err(Refusal::Wait(about("has another position here")));
        }
        let cancel = "cancel the move, and let the application finish them";
        if original.ack_pending > 0 && copy.pending != original.backlog() {
            return Err(Refusal::Gap(about(&format!("has {unacknowledged} before acknowledged ones; {cancel}"))));
        }
        let mut intent = ConsumerIntent { paused_until: pause.map(str::to_owned), ..continued(copy) };
        if original.config.get("deliver_policy").is_some_and(|policy| policy == "new") {
            if original.backlog() > 0 {
                let pending = counted(original.backlog(), "pending message");
                return Err(Refusal::Gap(about(&format!("has the deliver policy 'new' and {pending}; {cancel}"))));
            }
            let mut config = copy.config.clone();
            config.insert("deliver_policy".to_owned(), "new".into());
            intent = ConsumerIntent { config: Some(config), position: None, ..intent };
        }
        Ok(intent)
    }
}

/// Lets a copy continue where it is.
pub fn continued(copy: &ConsumerSnapshot) -> ConsumerIntent {
    let config = (!copy.can_update(&copy.config, Mode::Live)).then(|| copy.config.clone());
    ConsumerIntent { name: copy.name.clone(), config, position: Some(copy.position()), paused_until: None }
}

#[cfg(test)]
mod tests {
    use rhio_core::mirrors::StreamState;
    use serde_json::json;

    use super::*;

    fn stream(config: Value) -> Description {
        let state = StreamState { first: 1, last: 10, messages: 10, ..StreamState::default() };
        Description { config: config.as_object().unwrap().clone(), state, ..Description::default() }
    }

    #[test]
    fn a_promoted_stream_reaches_no_api() {
        for (config, expected) in [
            (json!({"subjects": ["a.>", "$KV.b.>", "$JS.EVENT.ADVISORY.>"], "republish": {"dest": "b.>"}}), None),
            (json!({"subjects": ["_INBOX.>"]}), Some("subjects")),
            (json!({"subjects": ["a"], "republish": {"dest": "$JS.API.STREAM.DELETE.X"}}), Some("republish")),
            (json!({"sources": [{"name": "X", "external": {"api": "$JS.other.API"}}]}), Some("sources")),
        ] {
            let source = stream(config);
            let found = unsupported_settings(&source, "_INBOX");
            assert_eq!(found.first().map(|unsupported| unsupported.setting), expected);
            let config = promoted(&source, &stream(json!({"name": "S"})), &Overrides::new(), &found);
            assert_eq!(unsupported_settings(&stream(config.into()), "_INBOX"), []);
        }
    }

    #[test]
    fn a_consumer_moves_only_with_exactly_its_unfinished_messages() {
        let config = json!({"durable_name": "c", "deliver_policy": "all", "ack_wait": 30});
        let config = config.as_object().unwrap().clone();
        let paused = ConsumerSnapshot { name: "c".to_owned(), config, is_standby: true, ..ConsumerSnapshot::default() };
        let copy = ConsumerSnapshot { delivered: 4, pending: 6, ..paused.clone() };
        let local = stream(json!({}));
        let judge = |original: ConsumerSnapshot, demoted_for| match (Pair {
            original: &original,
            copy: Some(&copy),
            local: &local,
        })
        .planned(demoted_for)
        {
            Ok(intent) => format!("at {}", intent.position.unwrap()),
            Err(Refusal::Wait(_)) => "wait".to_owned(),
            Err(Refusal::Gap(_)) => "gap".to_owned(),
        };
        let busy = ConsumerSnapshot { ack_floor: 4, delivered: 7, ack_pending: 3, pending: 3, ..paused.clone() };
        assert_eq!(judge(copy.clone(), 0), "at 5");
        assert_eq!(judge(ConsumerSnapshot { is_standby: false, ..copy.clone() }, 0), "gap");
        assert_eq!(judge(ConsumerSnapshot { delivered: 5, ..paused }, 0), "wait");
        assert_eq!(judge(busy.clone(), 29), "wait");
        assert_eq!(judge(busy.clone(), 30), "at 5");
        assert_eq!(judge(ConsumerSnapshot { ack_pending: 2, ..busy }, 30), "gap");
    }
}
