//! What the comparisons of streams and of buckets have in common.

/// How much of the content a comparison reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Compares payloads by size, and objects by what is recorded about them.
    Shallow,
    /// Hashes every payload and every copy.
    Deep,
}

impl Depth {
    /// The depth that a request's `deep` option selects.
    pub fn from_flag(deep: bool) -> Self {
        if deep { Self::Deep } else { Self::Shallow }
    }
}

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
