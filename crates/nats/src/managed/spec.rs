//! The configuration of a stream that rhio creates for its own data, and the check that an existing one is safe to use.
//! It gets the replicas and storage of the state stream, which holds rhio's logs and checkpoints.

use rhio_core::settings::nats;

use crate::jetstream::creation::storage_type;
use crate::jetstream::types::{DiscardPolicy, RetentionPolicy, StreamConfig};

/// What a stream keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Every message.
    Log,
    /// The last message of each subject. A random token follows the prefix, so that no stream behind a leaf node, and
    /// no earlier stream of this name, shares its subjects.
    Table,
    /// A KV bucket with a history of one.
    Bucket,
}

#[derive(Clone, Debug)]
pub struct Spec {
    pub name: String,
    /// The leading tokens of its subjects, without a trailing dot.
    pub prefix: String,
    /// Its description. A bucket's subjects follow from its name, so this is what marks a bucket as rhio's.
    pub description: String,
    pub layout: Layout,
}

impl Spec {
    pub(super) fn config(&self, state: &nats::State) -> StreamConfig {
        let subject = match self.layout {
            Layout::Table => {
                let token: String = std::iter::repeat_with(fastrand::alphanumeric).take(6).collect();
                format!("{}.{token}.>", self.prefix)
            }
            Layout::Log | Layout::Bucket => format!("{}.>", self.prefix),
        };
        let is_bucket = self.layout == Layout::Bucket;
        StreamConfig {
            name: self.name.clone(),
            description: Some(self.description.clone()),
            subjects: vec![subject],
            num_replicas: usize::from(state.replicas),
            storage: storage_type(state.storage),
            max_bytes: -1,
            max_messages_per_subject: if self.layout == Layout::Log { -1 } else { 1 },
            discard: DiscardPolicy::New,
            // KV clients use direct get where it is allowed, and any replica serves that, even one that lags.
            allow_direct: !is_bucket,
            allow_rollup: is_bucket,
            deny_delete: is_bucket,
            ..StreamConfig::default()
        }
    }

    /// The stream's subject prefix with its trailing dot, or why the stream cannot be used.
    pub(super) fn verify(&self, config: &StreamConfig) -> Result<String, String> {
        let foreign =
            |reason: String| format!("exists, but rhio did not create it ({reason}); delete it or choose another name");
        let prefix = match config.subjects.as_slice() {
            [subject] => subject.strip_suffix('>').filter(|prefix| self.is_own(prefix)),
            _ => None,
        };
        let Some(prefix) = prefix else {
            return Err(foreign(format!("its subjects are {:?}, not '{}.>'", config.subjects, self.prefix)));
        };
        if self.layout == Layout::Bucket && config.description.as_ref() != Some(&self.description) {
            return Err(foreign(format!("its description is not '{}'", self.description)));
        }
        let is_limited = config.max_bytes > 0 || config.max_messages > 0;
        let problems = [
            (config.retention != RetentionPolicy::Limits, "retention must be limits"),
            (!config.max_age.is_zero(), "max_age must be unlimited"),
            (is_limited && config.discard != DiscardPolicy::New, "discard must be new, because it has a size limit"),
            (
                self.layout == Layout::Log && config.max_messages_per_subject > 0,
                "max_msgs_per_subject must be unlimited",
            ),
            (self.layout == Layout::Table && config.max_messages_per_subject != 1, "max_msgs_per_subject must be 1"),
            (config.discard_new_per_subject, "discard_new_per_subject must be off"),
            (config.subject_transform.is_some(), "it must have no subject transform"),
            (config.no_ack, "no_ack must be off"),
            (config.sealed, "it must not be sealed"),
        ];
        match problems.into_iter().find(|(applies, _)| *applies) {
            Some((_, problem)) => Err(format!("has a configuration that would lose or refuse data: {problem}")),
            None => Ok(prefix.to_owned()),
        }
    }

    fn is_own(&self, prefix: &str) -> bool {
        let Some(rest) = prefix.strip_prefix(&self.prefix).and_then(|rest| rest.strip_prefix('.')) else {
            return false;
        };
        let is_token = |token: &str| token.bytes().all(|byte| byte.is_ascii_alphanumeric());
        rest.is_empty() || (self.layout == Layout::Table && rest.strip_suffix('.').is_some_and(is_token))
    }
}
