//! How much of a log a destination already has from another origin.
//!
//! An *existing copy* is a message that has a log record's identity and did not come through that log. The last existing
//! copy is a watermark: the records before it have reached the destination too, even if they have expired or been consumed
//! there since.

use std::collections::{BTreeMap, VecDeque};

use rhio_core::log::manifest::ManifestEntry;

/// Existing copies that are kept per origin, in case the last ones cannot be verified.
const CANDIDATES: usize = 16;
/// Minimum run of consecutive position matches that rules out coincidence.
const CONCLUSIVE_RUN: usize = 4;

/// Who wrote an existing copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyWriter {
    /// An application, a restore or a mirror.
    Local,
    /// The same author, or one that the stream is no longer subscribed to.
    Predecessor,
    /// Another author that the stream is subscribed to. It could copy one record to hide all earlier ones.
    Rival,
}

/// A record whose position matches an existing copy's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate<T> {
    pub record: ManifestEntry,
    /// Where the existing copy is.
    pub existing_copy: T,
    /// Its digest has to be compared before it becomes the watermark.
    pub needs_verification: bool,
}

/// Collects the last existing copies while a log is read in order.
#[derive(Debug)]
pub struct CopyPrefix<T> {
    /// Records before this timestamp predate their own stream, so their author has copied them.
    inherited_before: u64,
    candidates: BTreeMap<usize, VecDeque<Candidate<T>>>,
    /// Consecutive records with an existing copy, up to the last one.
    run: usize,
    has_gap: bool,
}

impl<T> CopyPrefix<T> {
    /// Starts at the first record that the subscriber lacks, in a log whose stream was created at `created`.
    pub fn new(created: u64) -> Self {
        Self { inherited_before: created, candidates: BTreeMap::new(), run: 0, has_gap: false }
    }

    /// Whether an existing copy vouches for this record alone. Its digest must then be verified before
    /// [`CopyPrefix::existing_copy`].
    pub fn is_exact(&self, record: &ManifestEntry, writer: CopyWriter) -> bool {
        writer == CopyWriter::Rival && record.position.time >= self.inherited_before
    }

    /// Whether an existing copy from this writer can become the watermark.
    pub fn accepts(&self, record: &ManifestEntry, writer: CopyWriter) -> bool {
        !(self.has_gap && self.is_exact(record, writer))
    }

    /// The next record has an [accepted](CopyPrefix::accepts) existing copy from the origin with this number.
    pub fn existing_copy(&mut self, record: ManifestEntry, origin: usize, writer: CopyWriter, existing_copy: T) {
        self.run += 1;
        // A mirror drops some headers, so a local copy can have another digest.
        let is_conclusive = writer == CopyWriter::Local && self.run >= CONCLUSIVE_RUN;
        let needs_verification = !is_conclusive && !self.is_exact(&record, writer);
        let candidates = self.candidates.entry(origin).or_default();
        if candidates.len() == CANDIDATES {
            candidates.pop_front();
        }
        candidates.push_back(Candidate { record, existing_copy, needs_verification });
    }

    /// The next record has none.
    pub fn miss(&mut self) {
        (self.run, self.has_gap) = (0, true);
    }

    /// Whether the last record had no existing copy, so that a later existing copy would still cover it.
    pub fn is_open(&self) -> bool {
        self.has_gap && self.run == 0
    }

    /// Each origin with its candidates, latest first. The first one that is verified is its watermark.
    pub fn finish(self) -> impl Iterator<Item = (usize, Vec<Candidate<T>>)> {
        self.candidates.into_iter().map(|(origin, candidates)| (origin, candidates.into_iter().rev().collect()))
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::{Digest, SourceSeq};
    use rhio_core::log::record::Position;

    use super::*;

    /// The watermark when the records with these sequences, of 1 to 10, have existing copies; and whether it needs
    /// verification.
    fn watermark(created: u64, writer: CopyWriter, existing_copies: &[u64]) -> Option<(u64, bool)> {
        let mut prefix = CopyPrefix::new(created);
        for seq in 1..=10 {
            let position = Position { seq: SourceSeq(seq), time: 100 + seq };
            let record = ManifestEntry { position, digest: Digest::from_bytes([0; 32]) };
            if existing_copies.contains(&seq) && prefix.accepts(&record, writer) {
                prefix.existing_copy(record, 0, writer, seq);
            } else {
                prefix.miss();
            }
        }
        let (_, candidates) = prefix.finish().next()?;
        candidates.first().map(|last| (last.existing_copy, last.needs_verification))
    }

    #[test]
    fn the_last_existing_copy_covers_what_the_destination_has_dropped() {
        assert_eq!(watermark(0, CopyWriter::Predecessor, &[5, 7]), Some((7, true)));
        assert_eq!(watermark(0, CopyWriter::Predecessor, &[]), None);
    }

    #[test]
    fn a_rival_cannot_hide_records_that_it_has_not_delivered() {
        assert_eq!(watermark(0, CopyWriter::Rival, &[9]), None);
        assert_eq!(watermark(0, CopyWriter::Rival, &[1, 2, 9]), Some((2, false)));
    }

    #[test]
    fn a_rival_covers_records_that_the_author_has_copied() {
        assert_eq!(watermark(108, CopyWriter::Rival, &[5, 7, 9]), Some((7, true)));
    }

    #[test]
    fn only_a_run_of_local_existing_copies_counts_without_a_digest() {
        assert_eq!(watermark(0, CopyWriter::Local, &[1, 2, 3]), Some((3, true)));
        assert_eq!(watermark(0, CopyWriter::Local, &[1, 2, 3, 4]), Some((4, false)));
    }
}
