//! The stored form of a subscription's progress.
//!
//! Entries outside the subscription's prefix count as settled, so the progress is stored with that prefix: `0xFF`, the
//! prefix, `0xFF`, the [`Progress`]. Without a prefix it is the progress alone. A release that predates prefixes takes
//! the first form for an unknown version, and checks every object.
//!
//! A partial replica puts in front of that: `0xFE`, its selector, and the unselected entries that are stored, each after its
//! length as a big-endian `u32`.

use bytes::{Buf, Bytes};

use crate::log::catalog::CatalogEntry;
use crate::log::catalog::progress::Progress;
use crate::objects::publisher::resume::Commits;
use crate::objects::subscriber::transfer_plan::TransferPlan;

/// Never occurs in UTF-8.
const DELIMITER: u8 = 0xFF;
const SELECTION: u8 = 0xFE;

#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    prefix: String,
    pub progress: Progress,
    pub selection: Bytes,
    pub stored_unselected: Progress,
}

impl Checkpoint {
    pub fn of(plan: &TransferPlan) -> Bytes {
        let progress = Self::encode(plan.prefix(), plan.progress());
        if plan.encoded_selector().is_empty() {
            return progress;
        }
        let mut out = vec![SELECTION];
        for field in [plan.encoded_selector(), &plan.stored_unselected().encode()] {
            out.extend((field.len() as u32).to_be_bytes());
            out.extend(field);
        }
        out.extend(progress);
        out.into()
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
        Some(Self { selection, stored_unselected, ..Self::decode_progress(&rest)? })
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
