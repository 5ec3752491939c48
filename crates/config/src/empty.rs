//! Keys without a value, as a deleted last line or an unset template variable leaves them.

use super::key_info::{KeyInfo, WhenEmpty};
use super::reader::Notes;
use super::tree::{Node, Origin, Value};

/// Applies each key's [`WhenEmpty`]. Afterwards, a null means that the key is unset.
pub(super) fn resolve(notes: &Notes, root: &mut Node) {
    visit(notes, root, "", "");
}

pub(super) fn refusal(key: &KeyInfo) -> String {
    format!("has no value, expected {}; to do without it, remove it", key.syntax.expected())
}

pub(super) fn warning(key: &KeyInfo) -> String {
    match key.default {
        Some(default) => format!("has no value, so the default ({default}) applies; set or remove it"),
        None => "has no value, so it counts as not set; set or remove it".to_owned(),
    }
}

/// `declared` is the path of the section or list among the declarations, and `path` has the indexes too.
fn visit(notes: &Notes, node: &mut Node, declared: &str, path: &str) {
    match &mut node.value {
        Value::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                visit(notes, item, declared, &format!("{path}[{index}]"));
            }
        }
        Value::Map(entries) => {
            for (name, node) in entries.iter_mut().filter(|(_, node)| !matches!(node.value, Value::Text { .. })) {
                let is_declared = |key: &&&KeyInfo| key.name() == name.name && key.parent() == declared;
                let Some(key) = notes.keys.iter().find(is_declared) else { continue };
                let path = if path.is_empty() { name.name.clone() } else { format!("{path}.{}", name.name) };
                if matches!(node.value, Value::Null) {
                    resolve_null(notes, node, key, &name.origin, &path);
                } else {
                    visit(notes, node, key.path, &path);
                }
            }
        }
        Value::Null | Value::Text { .. } => {}
    }
}

fn resolve_null(notes: &Notes, node: &mut Node, key: &KeyInfo, origin: &Origin, path: &str) {
    match key.when_empty {
        WhenEmpty::Nobody => {
            node.value = Value::List(Vec::new());
            let message = "has no value, so no peer may read this entry; list the peers, or write [] to confirm";
            notes.warning(origin, path, message.to_owned());
        }
        WhenEmpty::Refused => notes.problem(origin, path, refusal(key)),
        // A written `null` asks for the default.
        WhenEmpty::Unset if node.is_blank && hides_default(key) => notes.warning(origin, path, warning(key)),
        WhenEmpty::Unset => {}
    }
}

/// False for a list or section that is empty by default, and for keys that the decoder reports.
fn hides_default(key: &KeyInfo) -> bool {
    !key.is_required && !key.is_legacy && (key.syntax.is_scalar() || key.default_doc.is_some())
}
