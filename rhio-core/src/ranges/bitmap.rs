//! A dense part of a set: one bit for each number of an aligned chunk.

const WORDS: usize = 64;
/// The highest offset in a chunk.
pub const LAST: u64 = WORDS as u64 * 64 - 1;

/// The first number of the chunk that has this one.
pub fn base_of(number: u64) -> u64 {
    number & !LAST
}

/// Offsets are at most [`LAST`], and bounds are inclusive.
#[derive(Clone)]
pub struct Bitmap([u64; WORDS]);

/// The bits of word `index` that are in `first..=last`.
fn mask(index: u64, first: u64, last: u64) -> u64 {
    let from_first = if index == first / 64 { u64::MAX << (first % 64) } else { u64::MAX };
    let up_to_last = if index == last / 64 { u64::MAX >> (63 - last % 64) } else { u64::MAX };
    from_first & up_to_last
}

impl Bitmap {
    pub fn empty() -> Self {
        Self([0; WORDS])
    }

    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut bitmap = Self::empty();
        for (word, bytes) in bitmap.0.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        bitmap
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub fn contains(&self, offset: u64) -> bool {
        self.0.get(offset as usize / 64).is_some_and(|word| (word >> (offset % 64)) & 1 == 1)
    }

    pub fn is_all(&self, value: bool) -> bool {
        self.find(0, LAST, !value).is_none()
    }

    pub fn set(&mut self, first: u64, last: u64, value: bool) {
        for (index, word) in (first / 64..=last / 64).zip(self.0.iter_mut().skip(first as usize / 64)) {
            let mask = mask(index, first, last);
            *word = if value { *word | mask } else { *word & !mask };
        }
    }

    /// The offsets in `first..=last` that have this value: each word that has any, with its first offset.
    fn matches(&self, first: u64, last: u64, value: bool) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        (first / 64..=last / 64).filter_map(move |index| {
            let word = *self.0.get(index as usize)?;
            let bits = (if value { word } else { !word }) & mask(index, first, last);
            (bits != 0).then_some((index * 64, bits))
        })
    }

    /// The lowest offset in `first..=last` that has this value. The range may be empty.
    fn find(&self, first: u64, last: u64, value: bool) -> Option<u64> {
        self.matches(first, last, value).next().map(|(start, bits)| start + u64::from(bits.trailing_zeros()))
    }

    /// The highest offset up to `max` that has this value.
    fn rfind(&self, max: u64, value: bool) -> Option<u64> {
        self.matches(0, max, value).next_back().map(|(start, bits)| start + u64::from(bits.ilog2()))
    }

    /// The ranges, cut to `min..=max`.
    pub fn clipped(&self, mut min: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
        std::iter::from_fn(move || {
            let first = self.find(min, max, true)?;
            min = self.find(first, max, false).unwrap_or(max + 1);
            Some((first, min - 1))
        })
    }

    /// The highest range, after cutting off the offsets above `max`.
    pub fn last_up_to(&self, max: u64) -> Option<(u64, u64)> {
        let last = self.rfind(max, true)?;
        Some((self.rfind(last, false).map_or(0, |gap| gap + 1), last))
    }
}
