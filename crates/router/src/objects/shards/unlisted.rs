//! The copies of a leaving member that the catalog does not offer. No owner can fetch them, so they would leave with it.

use rhio_core::object::ObjectKey;

use crate::status::diagnostic::{Diagnostic, ErrorCode};

const MAX_NAMED: usize = 20;

#[derive(Default)]
pub struct Unlisted {
    pub count: u64,
    named: Vec<String>,
}

impl Unlisted {
    pub fn add(&mut self, key: &ObjectKey) {
        self.count += 1;
        if self.named.len() < MAX_NAMED {
            self.named.push(format!("'{key}'"));
        }
    }

    /// With the number of copies. `None` without any.
    pub fn reason(&self) -> Option<(Diagnostic, u64)> {
        let more = match self.count - self.named.len() as u64 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let named = self.named.join(", ");
        let message = format!(
            "this node may have the last copy of objects that the author has deleted or cannot read: {named}{more}"
        );
        (self.count > 0).then(|| (Diagnostic::new(ErrorCode::ShardCopyUnlisted, message), self.count))
    }
}
