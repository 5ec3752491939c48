//! Who enforces a write's precondition: the server, or a HEAD just before the write commits.
//!
//! MinIO locks a key for as long as it receives a conditional PUT. While such a PUT waits for its content, a HEAD or GET of that
//! key, by rhio or an application, waits too. So only a buffered PUT may have both a condition and a HEAD.

use super::BucketCapabilities;

/// What a write expects at its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// No object, but the server wrongly rejects `If-None-Match: *`.
    AbsentUnchecked,
    Absent,
    /// A certain version.
    Version,
}

/// How a single PUT enforces its precondition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enforcement {
    /// The PUT carries the condition.
    pub by_condition: bool,
    /// A HEAD checks it before the last byte is sent.
    pub by_head: bool,
}

impl BucketCapabilities {
    /// Whether the object needs a multipart upload, so that the server can enforce the precondition at its completion.
    pub fn needs_multipart_for(&self, precondition: Precondition, size: u64) -> bool {
        let server_may_enforce = match precondition {
            Precondition::AbsentUnchecked => false,
            // A server that ignores `If-None-Match` on a PUT would ignore it there too.
            Precondition::Absent => !self.rejects_conditions && self.conditional_put != Some(false),
            Precondition::Version => !self.rejects_conditions,
        };
        server_may_enforce && !self.enforcement(precondition, size).by_condition
    }

    /// How a single PUT of this size enforces the precondition.
    pub fn enforcement(&self, precondition: Precondition, size: u64) -> Enforcement {
        let is_buffered = self.max_buffered.is_none_or(|limit| size <= limit);
        let by_head = match precondition {
            Precondition::AbsentUnchecked => true,
            Precondition::Absent if self.enforces_absence() => false,
            // Where the server rejects conditions, the client sends a HEAD itself once it holds the content. `If-Match` is
            // never probed.
            Precondition::Absent | Precondition::Version => !(self.rejects_conditions && is_buffered),
        };
        let by_condition = precondition != Precondition::AbsentUnchecked && (is_buffered || !by_head);
        Enforcement { by_condition, by_head }
    }
}

#[cfg(test)]
mod tests {
    use super::Precondition::*;
    use super::*;

    const BUFFER: u64 = 16 << 20;

    fn server(conditional_put: Option<bool>, rejects_conditions: bool) -> BucketCapabilities {
        BucketCapabilities { conditional_put, rejects_conditions, max_buffered: Some(BUFFER), ..Default::default() }
    }

    #[test]
    fn a_streamed_put_has_either_a_condition_or_a_head() {
        for conditional_put in [None, Some(false), Some(true)] {
            for rejects_conditions in [false, true] {
                for precondition in [AbsentUnchecked, Absent, Version] {
                    let put = server(conditional_put, rejects_conditions).enforcement(precondition, BUFFER + 1);
                    assert_ne!(put.by_condition, put.by_head);
                }
            }
        }
    }

    #[test]
    fn multipart_is_used_only_where_it_keeps_a_condition_that_may_be_enforced() {
        assert!(server(None, false).needs_multipart_for(Absent, BUFFER + 1));
        assert!(server(Some(true), false).needs_multipart_for(Version, BUFFER + 1));
        assert!(!server(Some(true), false).needs_multipart_for(Version, BUFFER));
        assert!(!server(Some(true), false).needs_multipart_for(Absent, BUFFER + 1));
        assert!(!server(Some(false), false).needs_multipart_for(Absent, BUFFER + 1));
        assert!(!server(None, true).needs_multipart_for(Version, BUFFER + 1));
        assert!(!server(None, false).needs_multipart_for(AbsentUnchecked, BUFFER + 1));
        let folder = BucketCapabilities { max_buffered: None, ..server(None, false) };
        assert!(!folder.needs_multipart_for(Version, u64::MAX));
    }
}
