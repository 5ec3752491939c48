//! What `rhio wait --strict` requires before the target is safe to delete. Besides signing for it, each node must have checked
//! that it still has its copies (an audit), and must not follow the author's deletes.

use rhio_api::model::{Audit, AuditState, Wait, WaitState};

pub fn is_empty(wait: &Wait) -> bool {
    wait.objects.unwrap_or(0) + wait.messages.unwrap_or(0) == 0
}

/// Why the target is not safe to delete, each reason with its remedy. Until the wait is done, only the reasons that
/// waiting does not resolve.
pub fn violations(wait: &Wait) -> Vec<String> {
    let is_done = wait.state == WaitState::Done;
    if is_done && is_empty(wait) {
        return vec![format!("'{}' holds none of this node's data; check the name and the prefix", wait.target)];
    }
    let violation = |node: &String| {
        let audit = wait.audits.iter().find(|audit| audit.node == *node);
        if audit.is_some_and(|audit| audit.follows_deletes == Some(true)) {
            return Some(format!(
                "{node} has 'deletes: follow', so deleting these objects here deletes its copies too; set 'deletes: keep' there"
            ));
        }
        unaudited(node, audit).filter(|_| is_done)
    };
    wait.nodes.iter().filter_map(violation).collect()
}

fn unaudited(node: &str, audit: Option<&Audit>) -> Option<String> {
    Some(match audit.map_or(AuditState::Pending, |audit| audit.state) {
        AuditState::Audited => return None,
        AuditState::Pending => format!("{node} has not checked its copies yet; try again with a longer --timeout"),
        AuditState::Offline => {
            format!("{node} is not connected, so its copies were not checked; try again once it is connected")
        }
        AuditState::Failed => format!(
            "{node} failed to check its copies: {}; see 'rhio status' there",
            audit.and_then(|audit| audit.error.as_deref()).unwrap_or_default()
        ),
    })
}

/// The nodes whose audit has no result yet.
pub fn pending_nodes(wait: &Wait) -> Vec<String> {
    let has_result =
        |node: &str| wait.audits.iter().any(|audit| audit.node == node && audit.state != AuditState::Pending);
    wait.nodes.iter().filter(|node| !has_result(node)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_audited_node_that_keeps_its_copies_passes() {
        for (state, objects, audit, expected) in [
            ("done", 1, Some(("audited", Some(false))), None),
            ("done", 0, Some(("audited", Some(false))), Some("check the name")),
            ("done", 1, Some(("audited", Some(true))), Some("deletes: keep")),
            ("done", 1, Some(("offline", None)), Some("not connected")),
            ("done", 1, Some(("failed", None)), Some("failed to check")),
            ("done", 1, Some(("pending", None)), Some("longer --timeout")),
            ("done", 1, None, Some("longer --timeout")),
            ("waiting", 0, None, None),
            ("waiting", 1, Some(("offline", None)), None),
            ("waiting", 1, Some(("audited", Some(true))), Some("deletes: keep")),
        ] {
            let audit = audit
                .map(|(state, follows)| json!({ "node": "b", "state": state, "lost": 0, "follows_deletes": follows }));
            let wait = json!({
                "target": "out", "nodes": ["b"], "state": state, "token": "", "objects": objects, "foreign": 0,
                "missing": [], "audits": audit.as_slice(),
            });
            let wait: Wait = serde_json::from_value(wait).unwrap();
            let found = violations(&wait).concat();
            assert!(expected.map_or(found.is_empty(), |text| found.contains(text)), "{found:?} for {wait:?}");
        }
    }
}
