//! Decides a wait's verdict. No IO.
//!
//! A script deletes its data after a wait. So besides the receipts, a wait needs a target that holds data, and nodes that
//! have checked their copies (an audit) and do not follow the author's deletes.

use rhio_api::model::{Audit, AuditState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitRules {
    /// Without it, a node may be unaudited, or follow deletes.
    pub is_strict: bool,
    pub allows_empty: bool,
}

/// How far the nodes have signed for the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    /// The target holds none of this node's data.
    Empty,
    Complete,
    Partial,
    /// Something can never be signed for.
    Impossible,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    Pending,
    Done,
    /// Something can never be signed for.
    Failed,
    /// Deleting the target could lose data.
    Unsafe(Vec<Risk>),
}

/// A number is an index into the wait's nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Risk {
    EmptyTarget,
    FollowsDeletes(usize),
    Offline(usize),
    AuditFailed(usize, String),
}

impl WaitRules {
    /// `audits` has one entry for each node.
    pub(super) fn judge(self, coverage: Coverage, audits: &[Audit]) -> Verdict {
        let is_complete = match coverage {
            Coverage::Impossible => return Verdict::Failed,
            Coverage::Empty if self.allows_empty => return Verdict::Done,
            Coverage::Empty => return Verdict::Unsafe(vec![Risk::EmptyTarget]),
            Coverage::Complete => true,
            Coverage::Partial => false,
        };
        let required = if self.is_strict { audits } else { &[] };
        let risks: Vec<_> =
            required.iter().enumerate().filter_map(|(node, audit)| Risk::of(node, audit, is_complete)).collect();
        if !risks.is_empty() {
            return Verdict::Unsafe(risks);
        }
        let is_audited = required.iter().all(|audit| audit.state == AuditState::Audited);
        if is_complete && is_audited { Verdict::Done } else { Verdict::Pending }
    }
}

impl Risk {
    /// While receipts are missing, a node may still connect, or repeat its audit.
    fn of(node: usize, audit: &Audit, is_complete: bool) -> Option<Self> {
        match audit.state {
            _ if audit.follows_deletes == Some(true) => Some(Self::FollowsDeletes(node)),
            AuditState::Offline if is_complete => Some(Self::Offline(node)),
            AuditState::Failed if is_complete => Some(Self::AuditFailed(node, audit.error.clone().unwrap_or_default())),
            _ => None,
        }
    }

    /// The reason with its remedy. `nodes` has the name of each node.
    pub(super) fn describe(&self, target: &str, nodes: &[String]) -> String {
        let name = |node: &usize| nodes.get(*node).map_or("a node", String::as_str);
        match self {
            Self::EmptyTarget => format!(
                "'{target}' holds none of this node's data; check the name and the prefix, or add --allow-empty \
                 (allow_empty=true in the API)"
            ),
            Self::FollowsDeletes(node) => format!(
                "{} has 'deletes: follow', so deleting these objects here deletes its copies too; set 'deletes: keep' \
                 there, or add --strict=false (strict=false in the API) if you delete nothing",
                name(node)
            ),
            Self::Offline(node) => format!(
                "{} is not connected, so its copies were not checked; try again once it is connected",
                name(node)
            ),
            Self::AuditFailed(node, error) => {
                format!("{} failed to check its copies: {error}; see 'rhio status' there", name(node))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: WaitRules = WaitRules { is_strict: true, allows_empty: false };

    fn audit(state: AuditState, follows_deletes: Option<bool>) -> [Audit; 1] {
        [Audit { node: String::new(), state, error: None, lost: 0, follows_deletes, receipt_age_seconds: None }]
    }

    #[test]
    fn only_an_audited_node_that_keeps_its_copies_passes() {
        use AuditState::{Audited, Failed, Offline, Pending};
        use Coverage::{Complete, Empty, Impossible, Partial};
        let risk = |risk| Verdict::Unsafe(vec![risk]);
        for (coverage, audits, expected) in [
            (Complete, audit(Audited, Some(false)), Verdict::Done),
            (Empty, audit(Audited, Some(false)), risk(Risk::EmptyTarget)),
            (Complete, audit(Audited, Some(true)), risk(Risk::FollowsDeletes(0))),
            (Complete, audit(Offline, None), risk(Risk::Offline(0))),
            (Complete, audit(Failed, None), risk(Risk::AuditFailed(0, String::new()))),
            (Complete, audit(Pending, None), Verdict::Pending),
            (Partial, audit(Offline, None), Verdict::Pending),
            (Partial, audit(Failed, None), Verdict::Pending),
            (Partial, audit(Audited, Some(true)), risk(Risk::FollowsDeletes(0))),
            (Impossible, audit(Audited, Some(true)), Verdict::Failed),
        ] {
            assert_eq!(DEFAULT.judge(coverage, &audits), expected, "{coverage:?}, {audits:?}");
        }
    }

    #[test]
    fn each_option_lifts_only_its_own_rule() {
        let offline = audit(AuditState::Offline, None);
        let lenient = WaitRules { is_strict: false, ..DEFAULT };
        assert_eq!(lenient.judge(Coverage::Complete, &offline), Verdict::Done);
        assert_eq!(lenient.judge(Coverage::Empty, &offline), Verdict::Unsafe(vec![Risk::EmptyTarget]));
        let allowing = WaitRules { allows_empty: true, ..DEFAULT };
        assert_eq!(allowing.judge(Coverage::Empty, &offline), Verdict::Done);
        assert_eq!(allowing.judge(Coverage::Complete, &offline), Verdict::Unsafe(vec![Risk::Offline(0)]));
    }
}
