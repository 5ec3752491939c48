//! Decides what a subscription does when both sites have an ordinary stream of one name. No IO.
//!
//! A demoted stream gives way only to its *successor*: the stream that was promoted from it, or the source of a drill.

use crate::wire::Role;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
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
pub fn duty(local: Role, source: Role) -> Duty {
    use Role::{Active, Demoted, HandedOver, Promoted, Provisional};
    match (local, source) {
        (Demoted | HandedOver, Promoted) | (HandedOver, Active | Demoted) => Duty::Follow,
        (Demoted | HandedOver, Provisional) | (Demoted, HandedOver) => Duty::Wait,
        (Demoted, Active | Demoted) | (HandedOver, HandedOver) => Duty::NoSuccessor,
        (Active | Promoted, HandedOver) | (Promoted, Demoted) => Duty::Wait,
        (Active, Demoted) => Duty::Unrelated,
        (Provisional, _) | (Active | Promoted, Active | Promoted | Provisional) => Duty::BothActive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 5] = [Role::Active, Role::Promoted, Role::Provisional, Role::Demoted, Role::HandedOver];

    #[test]
    fn only_a_demoted_stream_gives_way_and_never_both() {
        for (local, source) in ROLES.into_iter().flat_map(|local| ROLES.map(|source| (local, source))) {
            if duty(local, source) == Duty::Follow {
                assert!(local.is_demoted() && source != Role::Provisional, "{local:?} follows {source:?}");
                assert_ne!(duty(source, local), Duty::Follow, "{local:?} and {source:?} follow each other");
            }
        }
    }
}
