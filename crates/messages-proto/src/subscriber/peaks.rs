//! Derives a log's watermarks from the [peaks](crate::identity::peaks) of the stream's other logs.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::wire::Watermark;

use super::resume::Copies;
use crate::identity::peaks;

/// The peaks that a subscription has stored beside its checkpoints.
pub trait StoredPeaks: Copies {
    /// `None` if the source's clock never went back in this log.
    fn peaks(&self, log: &LogDescriptor) -> impl Future<Output = Result<Option<Vec<Position>>, Self::Error>>;
}

/// The watermarks from the peaks of those `known` logs that have the same source stream as `log`. Each is limited to its
/// log's checkpoint.
pub async fn watermarks<C: StoredPeaks>(
    copies: &C,
    known: &[LogDescriptor],
    log: &LogDescriptor,
) -> Result<Vec<Watermark>, C::Error> {
    let mut watermarks = Vec::new();
    for other in known {
        let is_related = other != log && other.same_origin(log);
        let Some(filter) = other.filter().filter(|_| is_related) else { continue };
        if let Some(stored) = copies.peaks(other).await?
            && let Some(last) = copies.last(other).await?
        {
            let positions = peaks::watermarks(&stored, last.cursor.through);
            watermarks.extend(positions.map(|through| Watermark { filter: filter.clone(), through }));
        }
    }
    Ok(watermarks)
}
