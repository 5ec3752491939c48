//! Packs the ETag of a folder bucket's file, to keep the index small.

use serde::{Deserialize, Serialize};

/// With the enum's tag, this is no larger than a boxed text.
const CAPACITY: usize = 23;

/// `size-mtime-inode-ctime` in hex, as four varints. The last is XORed with `mtime`, which it is usually close to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEtag([u8; CAPACITY]);

impl FileEtag {
    /// `None` for text that [`Self::unpack`] would not reproduce, or that does not fit.
    pub fn pack(text: &str) -> Option<Self> {
        let mut fields = text.split('-').map(canonical_hex);
        let size = fields.next()??;
        let mtime = fields.next()??;
        let inode = fields.next()??;
        let ctime = fields.next()??;
        if fields.next().is_some() {
            return None;
        }
        let mut packed = [0; CAPACITY];
        let mut bytes = packed.iter_mut();
        for mut number in [size, mtime, inode, ctime ^ mtime] {
            while number >= 0x80 {
                *bytes.next()? = number.to_le_bytes()[0] | 0x80;
                number >>= 7;
            }
            *bytes.next()? = number.to_le_bytes()[0];
        }
        Some(Self(packed))
    }

    pub fn unpack(&self) -> String {
        let mut varints = self.0.split_inclusive(|byte| *byte < 0x80);
        let [size, mtime, inode, xored] = [(); 4].map(|()| {
            let bytes = varints.next().unwrap_or_default();
            bytes.iter().rev().fold(0, |number: u64, byte| number << 7 | u64::from(byte & 0x7f))
        });
        format!("{size:x}-{mtime:x}-{inode:x}-{:x}", xored ^ mtime)
    }
}

/// Accepts only what `{:x}` prints.
fn canonical_hex(text: &str) -> Option<u64> {
    let is_lowercase = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_padded = text.len() > 1 && text.starts_with('0');
    u64::from_str_radix(text, 16).ok().filter(|_| is_lowercase && !is_padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_round_trips_is_packed() {
        for text in ["0-0-0-0", "400-19059f3c2a1b4c00-2c41a7-19059f3c2a5e0900", "7f-80-ffffffffffffffff-81"] {
            assert_eq!(FileEtag::pack(text).map(|packed| packed.unpack()).as_deref(), Some(text));
        }
        let too_long = "ffffffffffffffff-ffffffffffffffff-ffffffffffffffff-0";
        for text in ["", "1-2-3", "1-2-3-4-5", "01-2-3-4", "A-2-3-4", "+1-2-3-4", "1--2-3-4", "1-2-3-", too_long] {
            assert_eq!(FileEtag::pack(text), None, "{text}");
        }
    }
}
