//! The versions of nats-server that rhio supports, and the server bugs that affect it.

use std::ops::Range;

type Version = (u32, u32, u32);

/// The oldest supported release, for messages.
pub const MINIMUM: &str = "2.10";
const OLDEST: Version = (2, 10, 0);

/// A bug of nats-server that can make rhio lose or repeat messages.
struct Bug {
    /// From the first affected release to the one with the fix.
    releases: Range<Version>,
    effect: &'static str,
}

const BUGS: [Bug; 4] = [
    // nats-server pull request 5497.
    Bug { releases: OLDEST..(2, 10, 17), effect: "a restart can reset a stream's last sequence" },
    // nats-server commit c88d815ea.
    Bug { releases: OLDEST..(2, 10, 19), effect: "replicas of a stream can disagree on a conditional publish" },
    // https://jepsen.io/analyses/nats-2.12.1
    Bug { releases: (2, 10, 20)..(2, 10, 23), effect: "process crashes can delete a replicated stream" },
    // nats-server pull request 6526.
    Bug {
        releases: (2, 10, 25)..(2, 10, 26),
        effect: "a consumer can skip messages, mostly in work queues and interest streams",
    },
];

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Concern {
    /// It is older than [`MINIMUM`]. Otherwise it has known bugs.
    pub is_unsupported: bool,
    /// What is wrong, to follow the version in a sentence.
    pub problem: String,
    pub remedy: String,
}

/// Checks the version in a server's `INFO`. One that cannot be parsed raises no concern.
pub fn concern(version: &str) -> Option<Concern> {
    let version = parse(version)?;
    if version < OLDEST {
        let problem = format!("is not supported: rhio needs {MINIMUM} or later");
        return Some(Concern { is_unsupported: true, problem, remedy: remedy() });
    }
    let effects: Vec<_> = BUGS.iter().filter(|bug| bug.releases.contains(&version)).map(|bug| bug.effect).collect();
    let problem = format!("has known bugs: {}", effects.join("; "));
    (!effects.is_empty()).then(|| Concern { is_unsupported: false, problem, remedy: remedy() })
}

/// Whether a server's version is `minimum` or later. One that cannot be parsed counts as later.
pub fn is_at_least(version: &str, minimum: (u32, u32, u32)) -> bool {
    parse(version).is_none_or(|version| version >= minimum)
}

fn remedy() -> String {
    let (major, minor, patch) = BUGS.iter().map(|bug| bug.releases.end).fold(OLDEST, Ord::max);
    format!("upgrade nats-server to {major}.{minor}.{patch} or later")
}

/// Reads `2.10.26`; a suffix such as `-RC.1` is ignored.
fn parse(text: &str) -> Option<Version> {
    let mut numbers = text.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        for old in ["2.9.25", "2.2.0", "1.4.1"] {
            assert!(concern(old).unwrap().is_unsupported, "{old}");
        }
        for fine in ["2.10.24", "2.10.26", "2.11.0", "2.12.8", "2.15.0-RC.1", "3.0.0", "", "2.x", "dev"] {
            assert_eq!(concern(fine), None, "{fine}");
        }
    }

    #[test]
    fn a_concern_lists_all_bugs_and_a_release_without_any() {
        let early = concern("2.10.4").unwrap();
        assert!(!early.is_unsupported && early.problem.contains("last sequence; replicas"), "{early:?}");
        assert_eq!(early.remedy, "upgrade nats-server to 2.10.26 or later");
        assert!(concern("2.10.22").unwrap().problem.contains("delete a replicated stream"));
        assert!(concern("2.10.25-RC.1").unwrap().problem.contains("skip messages"));
    }
}
