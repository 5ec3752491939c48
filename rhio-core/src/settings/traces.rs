//! Trace sampling, which gives the same result on every node.

use std::fmt;
use std::str::FromStr;

use crate::id::OpHash;

/// An operation's trace id: a prefix of its signed hash. Both nodes derive it without context propagation, and no
/// other node can choose it.
pub fn trace_id(operation: &OpHash) -> [u8; 16] {
    operation.as_bytes().first_chunk().copied().unwrap_or_default()
}

/// Which share of the batches is traced.
///
/// An operation's hash decides, by the rule of OpenTelemetry's `TraceIdRatioBased` sampler. So nodes with one share
/// trace the same batches, and of two with different shares the one with the smaller traces a part of the other's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Trace ids below are traced; 2^63 is all of them.
    below: u64,
}

impl Sample {
    pub const ALL: Self = Self { below: 1 << 63 };

    /// A share from 0 to 1; `None` for any other number.
    pub fn of(share: f64) -> Option<Self> {
        (0.0..=1.0).contains(&share).then_some(Self { below: (share * Self::ALL.below as f64) as u64 })
    }

    /// Whether an operation's batch is traced.
    pub fn takes(self, operation: &OpHash) -> bool {
        let id = u128::from_be_bytes(trace_id(operation));
        (id as u64) >> 1 < self.below
    }
}

impl FromStr for Sample {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().ok().and_then(Self::of).ok_or("must be a number from 0 to 1")
    }
}

impl fmt::Debug for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sample({})", self.below as f64 / Self::ALL.below as f64)
    }
}
