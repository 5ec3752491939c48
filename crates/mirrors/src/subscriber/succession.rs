//! Decides what a subscription does when both sites have an ordinary stream of one name. No IO.
//!
//! A demoted stream gives way only to its *successor*: the stream that was promoted from it, or the source of a drill.

use crate::wire::Role;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextAction {
    /// A mirror replaces the local stream.
    Follow,
    /// The other site, or an operator's command, acts next.
    Wait,
    BothActive,
    /// Neither stream is known to continue the other.
    NoSuccessor,
    /// The local stream is active, and has nothing to do with the demoted source.
    Unrelated,
}

/// Each role is the one that its stream has for the other site.
pub fn next_action(local: Role, source: Role) -> NextAction {
    use Role::{Active, Demoted, HandedOver, Promoted, Provisional};
    match (local, source) {
        (Demoted | HandedOver, Promoted) | (HandedOver, Active | Demoted) => NextAction::Follow,
        (Demoted | HandedOver, Provisional) | (Demoted, HandedOver) => NextAction::Wait,
        (Demoted, Active | Demoted) | (HandedOver, HandedOver) => NextAction::NoSuccessor,
        (Active | Promoted, HandedOver) | (Promoted, Demoted) => NextAction::Wait,
        (Active, Demoted) => NextAction::Unrelated,
        (Provisional, _) | (Active | Promoted, Active | Promoted | Provisional) => NextAction::BothActive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 5] = [Role::Active, Role::Promoted, Role::Provisional, Role::Demoted, Role::HandedOver];

    #[test]
    fn only_a_demoted_stream_gives_way_and_never_both() {
        for (local, source) in ROLES.into_iter().flat_map(|local| ROLES.map(|source| (local, source))) {
            if next_action(local, source) == NextAction::Follow {
                assert!(local.is_demoted() && source != Role::Provisional, "{local:?} follows {source:?}");
                assert_ne!(
                    next_action(source, local),
                    NextAction::Follow,
                    "{local:?} and {source:?} follow each other"
                );
            }
        }
    }
}
