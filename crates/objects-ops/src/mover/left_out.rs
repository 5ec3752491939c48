//! Decides which objects cannot move, because too many of the named nodes leave them out.

use std::collections::BTreeMap;

use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_replication::receipts::audit::{AuditProgress, Audits, NOT_SUBSCRIBED};

use rhio_objects::publication::moves::{Node, Rule};

/// Each node's reasons, from its last response. They still hold while it is offline.
#[derive(Default)]
pub struct LeftOut(BTreeMap<PublicKey, BTreeMap<ObjectKey, String>>);

impl LeftOut {
    /// `keys` are those of the request.
    pub fn record(&mut self, keys: &[ObjectKey], audits: &Audits) {
        for (node, progress) in &audits.0 {
            let reasons = match progress {
                AuditProgress::Audited(result, _) => {
                    let reasons = result.left_out.iter();
                    reasons.filter_map(|(index, it)| Some((keys.get(*index)?.clone(), format!("{it:.500}")))).collect()
                }
                AuditProgress::Failed(reason) if reason == NOT_SUBSCRIBED => {
                    keys.iter().map(|key| (key.clone(), "it does not subscribe to this bucket".to_owned())).collect()
                }
                AuditProgress::Failed(_) | AuditProgress::Pending | AuditProgress::Offline => continue,
            };
            self.0.insert(*node, reasons);
        }
    }

    /// Names the first of these objects that cannot move.
    pub fn describe(&self, rule: &Rule, keys: &[ObjectKey]) -> Option<String> {
        let mut blocks = keys.iter().filter_map(|key| self.describe_one(rule, key));
        let first = blocks.next()?;
        Some(match blocks.count() {
            0 => first,
            more => format!("{first} (and at least {more} more)"),
        })
    }

    fn describe_one(&self, rule: &Rule, key: &ObjectKey) -> Option<String> {
        let describe = |node: &Node| {
            let reason = self.0.get(&node.key?)?.get(key)?;
            Some(format!("node '{}' does not store it: {reason}", node.name))
        };
        let reasons: Vec<_> = rule.nodes.iter().filter_map(describe).collect();
        let is_blocked = !reasons.is_empty() && rule.nodes.len() - reasons.len() < rule.copies.max(1);
        is_blocked.then(|| format!("'{key}' stays, because {}", reasons.join("; and ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_blocked_only_while_too_few_nodes_are_left() {
        let hub = (1..=u8::MAX).find_map(|fill| PublicKey::from_bytes([fill; 32]).ok()).unwrap();
        let nodes = vec![Node { name: "hub".into(), key: Some(hub) }, Node { name: "other".into(), key: None }];
        let one = Rule { nodes, copies: 1, ..Rule::default() };
        let both = Rule { copies: 2, ..one.clone() };
        let keys = [ObjectKey::new("a").unwrap(), ObjectKey::new("b").unwrap()];
        let audits = |progress| Audits(BTreeMap::from([(hub, progress)]));
        let mut left_out = LeftOut::default();
        left_out.record(&keys, &audits(AuditProgress::Failed("timed out".into())));
        assert_eq!(left_out.describe(&both, &keys), None);

        left_out.record(&keys, &audits(AuditProgress::Failed(NOT_SUBSCRIBED.into())));
        left_out.record(&keys, &audits(AuditProgress::Offline));
        let block = "'a' stays, because node 'hub' does not store it: it does not subscribe to this bucket";
        assert_eq!(left_out.describe(&both, &keys), Some(format!("{block} (and at least 1 more)")));
        assert_eq!(left_out.describe(&both, &[]), None);
        assert_eq!(left_out.describe(&one, &keys), None);
    }
}
