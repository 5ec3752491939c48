//! The stored form of a subscription's progress.
//!
//! Entries outside the subscription's prefix count as settled, so the progress is stored with that prefix: `0xFF`, the
//! prefix, `0xFF`, the [`Progress`]. Without a prefix it is the progress alone. A release that predates prefixes takes
//! the first form for an unknown version, and checks every object.
//!
//! A partial replica puts in front of that: `0xFE`, its selector, and the unselected entries that are stored, each after its
//! length as a big-endian `u32`.
//!
//! That set also has numbers that no entry reaches, which release 0.4 ignores. From 2^62 on they are outdated copies of
//! unselected keys, and from 2^63 on the groups of keys with lost copies. A full replica with such a group uses this form too,
//! with an empty selector.
//!
//! Each set has room for [`MAX_RANGES`] ranges, which a shard's scattered keys exceed. Such a checkpoint is *partial*:
//!
//! - Where copies are left out, every entry is recorded as outdated. A replay then assumes a copy of each unselected key there.
//! - It has its [lineage](super::lineage), added to 3 × 2^62. A full replica then uses this form too.

use bytes::{Buf, Bytes};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::progress::{MAX_RANGES, Progress};
use rhio_core::ranges::Ranges;

use super::lineage::LINEAGES;
use crate::moves;
use crate::publisher::resume::Commits;
use crate::subscriber::transfer_plan::{OUTDATED, TransferPlan};

/// Never occurs in UTF-8.
const DELIMITER: u8 = 0xFF;
const SELECTION: u8 = 0xFE;
/// The number of the first lost group.
const LOST: u64 = 1 << 63;
/// The number of the first lineage.
const LINEAGE: u64 = 3 << 62;

#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    prefix: String,
    pub progress: Progress,
    pub selection: Bytes,
    pub stored_unselected: Progress,
    pub lost_groups: Ranges,
    /// `None` unless it is partial.
    pub lineage: Option<u64>,
}

impl Checkpoint {
    pub fn of(plan: &TransferPlan, lineage: u64) -> Bytes {
        let progress = Self::encode(plan.prefix(), plan.progress());
        let lost_groups = plan.lost_groups();
        if plan.encoded_selector().is_empty() && lost_groups.is_empty() && !plan.progress().fills_checkpoint() {
            return progress;
        }
        let mut out = vec![SELECTION];
        for field in [plan.encoded_selector(), &Self::encode_copies(plan, &lost_groups, lineage)] {
            out.extend((field.len() as u32).to_be_bytes());
            out.extend(field);
        }
        out.extend(progress);
        out.into()
    }

    fn encode_copies(plan: &TransferPlan, lost_groups: &Ranges, lineage: u64) -> Bytes {
        let copies = plan.stored_unselected().completed();
        // The lost groups always fit. So do the two ranges for the copies that do not, and the lineage.
        let room = MAX_RANGES.saturating_sub(lost_groups.iter().len() + 3);
        let mut ranges = copies.iter();
        let lost = lost_groups.iter().map(|groups| LOST + groups.start..LOST + groups.end);
        let mut numbers: Ranges = ranges.by_ref().take(room).chain(lost).collect();
        let left_out = ranges.next().map(|range| range.start);
        if let Some(from) = left_out {
            let current = copies.bounds_within(from..OUTDATED);
            let outdated = copies.bounds_within(from.max(OUTDATED)..LOST);
            for (first, last) in current.into_iter().chain(outdated) {
                numbers.insert_inclusive((OUTDATED | first)..=(OUTDATED | last));
            }
        }
        if left_out.is_some() || plan.progress().fills_checkpoint() {
            numbers.insert_one(LINEAGE + lineage);
        }
        let end = numbers.bounds().map_or(0, |(_, last)| last + 1);
        Progress::new(numbers, end).encode()
    }

    pub fn encode(prefix: &str, progress: &Progress) -> Bytes {
        if prefix.is_empty() {
            return progress.encode();
        }
        [&[DELIMITER], prefix.as_bytes(), &[DELIMITER], &progress.encode()].concat().into()
    }

    pub fn decode(bytes: &Bytes) -> Option<Self> {
        if bytes.first() != Some(&SELECTION) {
            return Self::decode_progress(bytes);
        }
        let mut rest = bytes.slice(1..);
        let mut field = || {
            let len = rest.try_get_u32().ok()? as usize;
            (len <= rest.len()).then(|| rest.split_to(len))
        };
        let selection = field()?;
        let stored_unselected = assume_left_out(Progress::decode(field()?).ok()?);
        let lineages = stored_unselected.completed().bounds_within(LINEAGE..LINEAGE + LINEAGES);
        let lineage = lineages.map(|(number, _)| number - LINEAGE);
        let lost = stored_unselected.completed().within(LOST..LINEAGE);
        let lost_groups = lost.iter().map(|numbers| numbers.start - LOST..numbers.end - LOST).collect();
        Some(Self { selection, stored_unselected, lost_groups, lineage, ..Self::decode_progress(&rest)? })
    }

    fn decode_progress(bytes: &Bytes) -> Option<Self> {
        let (prefix, progress) = match bytes.splitn(3, |byte| *byte == DELIMITER).collect::<Vec<_>>()[..] {
            [[], prefix, progress] => (std::str::from_utf8(prefix).ok()?, bytes.slice_ref(progress)),
            _ => ("", bytes.clone()),
        };
        Some(Self { prefix: prefix.to_owned(), progress: Progress::decode(progress).ok()?, ..Self::default() })
    }

    /// Whether it accounts for every key with this prefix.
    pub fn covers(&self, prefix: &str) -> bool {
        prefix.starts_with(&self.prefix)
    }

    /// Unsettles the objects that it has skipped. Their deletes stay settled, because nothing was stored to delete.
    pub async fn widen<C: Commits>(&mut self, mut commits: C) -> Result<(), C::Error> {
        while let Some((_, operations)) = commits.next().await? {
            for operation in &operations {
                for (index, entry) in (operation.before().items..).zip(operation.entries()) {
                    let key = match entry {
                        CatalogEntry::Put(put) => &put.key,
                        CatalogEntry::Unread(unread) if unread.place().is_none() && moves::marked(entry).is_none() => {
                            &unread.key
                        }
                        _ => continue,
                    };
                    if !key.as_str().starts_with(&self.prefix) {
                        self.progress.remove(index);
                    }
                }
            }
        }
        self.prefix.clear();
        Ok(())
    }
}

/// Records the copies that release 0.4 has left out as outdated. It keeps only their end, as the received count.
fn assume_left_out(copies: Progress) -> Progress {
    let left_out = copies.exact_end()..copies.received();
    if left_out.is_empty() || left_out.end > OUTDATED {
        return copies;
    }
    let outdated = Ranges::from(OUTDATED + left_out.start..OUTDATED + left_out.end);
    Progress::new(copies.completed().union(&outdated), OUTDATED + left_out.end)
}
