//! Counts a stream's messages by signer, and checks them against `--signer`.

use std::collections::BTreeMap;

use rhio_client::{Report, Verdict};
use rhio_core::id::PublicKey;

/// The maximum number of keys that are counted separately.
const MAX_SIGNERS: usize = 100;
/// The label under which all further keys are counted.
const OTHER_KEYS: &str = "further keys";

pub struct Signers {
    /// The allowed signers. If empty, any signer and unsigned messages are allowed.
    wanted: Vec<PublicKey>,
    /// Message counts by the signer's key.
    pub found: BTreeMap<String, u64>,
    /// The number of messages that are unsigned or have another signer than the allowed ones.
    pub others: u64,
}

impl Signers {
    pub fn new(wanted: Vec<PublicKey>) -> Self {
        Self { wanted, found: BTreeMap::new(), others: 0 }
    }

    /// Whether the stream is intact and has only allowed signers.
    pub fn accepts(&self, report: &Report) -> bool {
        report.is_good() && self.others == 0
    }

    /// Counts a message. Returns whether its signer is allowed.
    pub fn add(&mut self, verdict: &Verdict) -> bool {
        let signer = verdict.signer();
        if let Some(signer) = signer {
            let mut name = signer.to_string();
            if self.found.len() >= MAX_SIGNERS && !self.found.contains_key(&name) {
                name = OTHER_KEYS.to_owned();
            }
            *self.found.entry(name).or_default() += 1;
        }
        let is_wanted = self.wanted.is_empty() || signer.is_some_and(|signer| self.wanted.contains(&signer));
        self.others += u64::from(!is_wanted);
        is_wanted
    }
}
