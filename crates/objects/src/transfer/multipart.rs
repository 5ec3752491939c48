//! Uploads the parts of a multipart upload with bounded concurrency, and collects them for its completion.

use std::ops::Range;

use futures_util::stream::{FuturesUnordered, StreamExt};
use rhio_blobs::bucket::{Part, Written};

/// Part numbers, from 1, with their byte ranges.
pub fn layout(size: u64, part_size: u64) -> impl Iterator<Item = (u32, Range<u64>)> {
    (0..size.div_ceil(part_size))
        .map(move |index| (index as u32 + 1, index * part_size..((index + 1) * part_size).min(size)))
}

/// The parts of one upload. `F` uploads one part, and is polled only while a method waits. A wait returns the first error,
/// and dropping this cancels the parts in flight.
pub struct PartUploads<F> {
    concurrency: usize,
    in_flight: FuturesUnordered<F>,
    stored: Vec<Part>,
    /// Whether the server has confirmed the checksum of every part that was uploaded here.
    checked: bool,
}

impl<E, F: Future<Output = Result<Written<Part>, E>>> PartUploads<F> {
    /// `stored` has the parts that an earlier attempt uploaded.
    pub fn new(concurrency: usize, stored: Vec<Part>) -> Self {
        Self { concurrency, in_flight: FuturesUnordered::new(), stored, checked: true }
    }

    /// Waits until another part may [start](Self::start).
    pub async fn ready(&mut self) -> Result<(), E> {
        self.wait_until(self.concurrency - 1).await
    }

    pub fn start(&mut self, upload: F) {
        self.in_flight.push(upload);
    }

    pub async fn flush(&mut self) -> Result<(), E> {
        self.wait_until(0).await
    }

    /// Waits for all parts, and returns them in order. `checked` is whether the server has confirmed their checksums.
    pub async fn finish(mut self) -> Result<Written<Vec<Part>>, E> {
        self.flush().await?;
        self.stored.sort_by_key(|part| part.number);
        Ok(Written { what: self.stored, checked: self.checked })
    }

    async fn wait_until(&mut self, max_in_flight: usize) -> Result<(), E> {
        while self.in_flight.len() > max_in_flight
            && let Some(part) = self.in_flight.next().await.transpose()?
        {
            self.checked &= part.checked;
            self.stored.push(part.what);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rhio_blobs::bucket::Etag;
    use tokio::sync::oneshot;

    use super::*;

    fn part(number: u32) -> Part {
        Part { number, size: 1, etag: Etag(number.to_string()) }
    }

    #[test]
    fn parts_cover_an_object() {
        const PART: u64 = 8 << 20;
        for size in [1, PART - 1, PART, PART + 1, 3 * PART, 9_999 * PART + 1] {
            let parts: Vec<_> = layout(size, PART).collect();
            assert_eq!(parts.first().map(|(number, range)| (*number, range.start)), Some((1, 0)));
            assert_eq!(parts.last().map(|(_, range)| range.end), Some(size));
            assert!(parts.windows(2).all(|pair| pair[0].1.end == pair[1].1.start && pair[0].0 + 1 == pair[1].0));
        }
    }

    #[tokio::test]
    async fn concurrency_is_bounded_and_parts_are_returned_in_order() {
        let mut uploads = PartUploads::new(2, vec![part(2)]);
        let (first, upload) = oneshot::channel();
        uploads.start(upload);
        assert_eq!(uploads.ready().now_or_never(), Some(Ok(())));
        let (third, upload) = oneshot::channel();
        uploads.start(upload);
        assert_eq!(uploads.ready().now_or_never(), None);
        third.send(Written { what: part(3), checked: false }).unwrap();
        uploads.ready().await.unwrap();
        first.send(Written { what: part(1), checked: true }).unwrap();
        assert_eq!(uploads.finish().await, Ok(Written { what: vec![part(1), part(2), part(3)], checked: false }));
    }

    #[tokio::test]
    async fn a_failed_part_cancels_the_others() {
        let mut uploads = PartUploads::new(2, Vec::new());
        let (slow, upload) = oneshot::channel();
        uploads.start(upload);
        uploads.start(oneshot::channel().1);
        assert!(uploads.finish().await.is_err());
        assert!(slow.is_closed());
    }
}
