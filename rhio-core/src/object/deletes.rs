//! Whether deletes are replicated, and when they need a confirmation.

/// Whether the author's deletes are replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deletes {
    /// The destination keeps its copy.
    #[default]
    Keep,
    /// The destination's copy is deleted.
    Follow,
}

/// Up to this many deletes never need confirmation.
pub const MASS_DELETE_THRESHOLD: usize = 10;

/// Whether deleting so many of `total` items needs confirmation: more than [`MASS_DELETE_THRESHOLD`], and more than a fifth.
pub fn is_mass_delete(deleted: usize, total: usize) -> bool {
    deleted > MASS_DELETE_THRESHOLD && deleted.saturating_mul(5) > total
}
