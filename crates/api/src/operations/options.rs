//! The options of commands that run as jobs.

use super::table::Verb;

/// An option. HTTP carries it in the query or in a JSON body, and NATS in a JSON object beside `name`.
#[derive(Clone, Copy, Debug)]
pub struct CommandOption {
    /// Its name.
    pub name: &'static str,
    /// What it does.
    pub description: &'static str,
    /// Whether it is a boolean rather than a string.
    pub is_flag: bool,
}

const CONSUMER: CommandOption =
    string("consumer", "Move only the consumer with this exact name. Default: all that `consumers` selects.");
const DRY_RUN: CommandOption =
    flag("dry_run", "Change nothing. Without `force`, the job fails unless the standby is ready.");
const FORCE: CommandOption = flag("force", "Do not wait for the source. Messages may be skipped or replayed.");
const DEEP: CommandOption = flag("deep", "Also rehash the content.");
const PRUNE: CommandOption = flag("prune", "Also remove KV keys that the source no longer has. The result is a `Job`.");
const TIMEOUT: CommandOption =
    string("timeout", "How long the source may take to drain, such as `90` or `5m`. Default 60 s.");
const WAIT: CommandOption = string("wait", "Seconds to wait for the job's end. Default and maximum 15.");
const POLL: CommandOption = string("wait", "Seconds to wait for the job's end. Default 0, maximum 15.");

const fn flag(name: &'static str, description: &'static str) -> CommandOption {
    CommandOption { name, description, is_flag: true }
}

const fn string(name: &'static str, description: &'static str) -> CommandOption {
    CommandOption { name, description, is_flag: false }
}

impl Verb {
    /// The options that it takes besides a name.
    pub fn options(self) -> &'static [CommandOption] {
        match self {
            Self::Promote => &[CONSUMER, DRY_RUN, FORCE, TIMEOUT, WAIT],
            Self::Demote => &[CONSUMER, WAIT],
            Self::Verify => &[DEEP, WAIT],
            Self::Resync => &[PRUNE, WAIT],
            Self::Job => &[POLL],
            _ => &[],
        }
    }
}
