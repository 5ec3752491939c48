//! Decides when a site that lost deltas serves requests again, and when it has recovered. No IO.

use std::collections::BTreeMap;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_crdt::Seen;

use super::checkpoint::Checkpoint;
use crate::status::{Recovery, Source};

/// How long requests are held while no member helps.
pub(super) const HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// What a session leaves to the next one, which may find no checkpoint.
#[derive(Debug, Default)]
pub(super) struct Carryover {
    /// Forces a rebuild, and is cleared once the index is purged.
    pub(super) damage: Option<String>,
    /// The fold at its end.
    pub(super) progress: Option<Checkpoint>,
    /// Whether a loss was found that no session has taken over yet.
    pub(super) has_loss: bool,
    /// The deltas that this site had before its losses, as far as this process knows.
    pub(super) known: Seen,
}

/// What anti-entropy has achieved during a recovery.
#[derive(Debug)]
pub(super) struct Evidence<'a> {
    /// The other members that have a key.
    pub(super) members: &'a [PublicKey],
    pub(super) caught_up: &'a BTreeMap<PublicKey, Source>,
    /// Whether every delta that it knew is back.
    pub(super) has_known: bool,
    /// Whether [`HOLD_TIMEOUT`] has passed without progress.
    pub(super) is_stalled: bool,
}

/// The next stage; `None` once the site has recovered.
pub(super) fn advance(stage: Recovery, evidence: &Evidence<'_>) -> Option<Recovery> {
    let sources = || evidence.members.iter().map(|member| evidence.caught_up.get(member));
    if sources().all(|source| source.is_some()) {
        return None;
    }
    // A member that is recovering too may have nothing, and an intact one may lag behind the others.
    let has_intact = sources().any(|source| source == Some(&Source::Intact));
    if stage == Recovery::Holding && !evidence.is_stalled && !(has_intact && evidence.has_known) {
        return Some(Recovery::Holding);
    }
    (!has_intact).then_some(Recovery::Serving)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_ends_with_an_intact_member_or_with_all() {
        use Recovery::{Holding, Serving};
        use Source::{Intact, Recovering};
        let members = [1, 2].map(|seed| p2panda_core::SigningKey::from_bytes(&[seed; 32]).verifying_key().into());
        for (stage, sources, has_known, is_stalled, next) in [
            (Holding, &[][..], true, false, Some(Holding)),
            (Holding, &[], true, true, Some(Serving)),
            (Holding, &[Intact], true, false, None),
            (Holding, &[Intact], false, false, Some(Holding)),
            (Holding, &[Intact], false, true, None),
            (Holding, &[Recovering], true, false, Some(Holding)),
            (Holding, &[Recovering, Recovering], false, false, None),
            (Serving, &[Recovering], true, false, Some(Serving)),
            (Serving, &[Intact], false, false, None),
        ] {
            let caught_up = members.iter().copied().zip(sources.iter().copied()).collect();
            let evidence = Evidence { members: &members, caught_up: &caught_up, has_known, is_stalled };
            assert_eq!(advance(stage, &evidence), next, "{stage:?} {evidence:?}");
        }
    }
}
