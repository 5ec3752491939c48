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

use bytes::{Buf, Bytes};

use crate::log::catalog::CatalogEntry;
use crate::log::catalog::progress::{MAX_RANGES, Progress};
use crate::objects::publisher::resume::Commits;
use crate::objects::subscriber::transfer_plan::TransferPlan;
use crate::ranges::Ranges;

/// Never occurs in UTF-8.
const DELIMITER: u8 = 0xFF;
const SELECTION: u8 = 0xFE;
/// The number of the first lost group.
const LOST: u64 = 1 << 63;

#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    prefix: String,
    pub progress: Progress,
    pub selection: Bytes,
    pub stored_unselected: Progress,
    pub lost_groups: Ranges,
}

impl Checkpoint {
    pub fn of(plan: &TransferPlan) -> Bytes {
        let progress = Self::encode(plan.prefix(), plan.progress());
        let lost_groups = plan.lost_groups();
        if plan.encoded_selector().is_empty() && lost_groups.is_empty() {
            return progress;
        }
        let mut out = vec![SELECTION];
        for field in [plan.encoded_selector(), &Self::encode_copies(plan.stored_unselected(), &lost_groups)] {
            out.extend((field.len() as u32).to_be_bytes());
            out.extend(field);
        }
        out.extend(progress);
        out.into()
    }

    /// The lost groups always fit, because a copy that is left out is only forgotten.
    fn encode_copies(stored_unselected: &Progress, lost_groups: &Ranges) -> Bytes {
        let room = MAX_RANGES.saturating_sub(lost_groups.iter().len()) + usize::from(stored_unselected.contains(0));
        let lost = lost_groups.iter().map(|groups| LOST + groups.start..LOST + groups.end);
        let numbers: Ranges = stored_unselected.completed().iter().take(room).chain(lost).collect();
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
        let stored_unselected = Progress::decode(field()?).ok()?;
        let lost = stored_unselected.completed().within(LOST..u64::MAX);
        let lost_groups = lost.iter().map(|numbers| numbers.start - LOST..numbers.end - LOST).collect();
        Some(Self { selection, stored_unselected, lost_groups, ..Self::decode_progress(&rest)? })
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
                        CatalogEntry::Unread(unread) if unread.place().is_none() => &unread.key,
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
