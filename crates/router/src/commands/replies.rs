//! Combines the outcomes of a command on several subscriptions into one short reply. No IO.

use rhio_api::CommandError;

use super::selection::Target;

/// The most subscriptions that a reply reports one by one.
pub const MAX_LISTED: usize = 20;

/// One line for each target; with many, one for each distinct outcome. Any error makes the reply an error.
pub fn combine(targets: &[Target], outcomes: Vec<Result<String, CommandError>>) -> Result<String, CommandError> {
    let failure = outcomes.iter().find_map(|outcome| outcome.as_ref().err()).map(|error| error.kind);
    let mut outcomes: Vec<_> = targets.iter().zip(outcomes).collect();
    outcomes.sort_by_key(|(_, outcome)| outcome.is_ok());
    let mut groups: Vec<Group> = Vec::new();
    let mut omitted = 0;
    for (target, outcome) in outcomes {
        let line = outcome.unwrap_or_else(|error| error.reason);
        let key = line.replace(&target.title(), "").replace(&format!("'{}'", target.destination()), "");
        if let Some(group) = groups.iter_mut().find(|group| targets.len() > MAX_LISTED && group.key == key) {
            group.more += 1;
        } else if groups.len() < MAX_LISTED {
            groups.push(Group { key, line, more: 0 });
        } else {
            omitted += 1;
        }
    }
    let mut lines: Vec<_> = groups.into_iter().map(Group::into_line).collect();
    lines.extend((omitted > 0).then(|| format!("and {omitted} more with other outcomes; see `rhio status`")));
    match failure {
        Some(kind) => Err(CommandError::new(kind, lines.join("; "))),
        None => Ok(lines.join("\n")),
    }
}

struct Group {
    /// The line without the subscription's names.
    key: String,
    line: String,
    more: usize,
}

impl Group {
    fn into_line(self) -> String {
        if self.more == 0 { self.line } else { format!("{} (and {} more)", self.line, self.more) }
    }
}
