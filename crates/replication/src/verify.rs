//! What the comparisons of streams and of buckets have in common.

/// The result of a comparison that finds nothing to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Empty {
    /// The subjects or prefixes may be wrong.
    Fails,
    /// For one of a pattern's sources, if it is replicated whole and is empty.
    IsEqualIfWhole,
    /// For a move, which asks only whether anything is missing.
    IsEqual,
}
