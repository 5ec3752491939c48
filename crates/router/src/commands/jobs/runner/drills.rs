//! Ends a drill in the buckets with `mirror`.

use rhio_mirrors::moves::Selected;
use rhio_objects_ops::drill::{self, Undone};
use rhio_replication::status::text::counted;

use super::Runner;

impl Runner {
    /// Runs before the streams are demoted, because the buckets are published again once no stream is in a drill.
    /// Returns a note for each bucket that the drill has changed.
    pub(super) async fn undo_drill(&self, selected: &[Selected]) -> Result<Vec<String>, Vec<String>> {
        let mut drilled = self.contexts.mirrors.roles.all();
        drilled.retain(|record| record.is_drill());
        if drilled.is_empty() || !drilled.iter().all(|record| selected.iter().any(|it| it.stream == record.stream)) {
            return Ok(Vec::new());
        }
        let mut notes = Vec::new();
        for publication in drill::publications(&self.contexts.objects) {
            let bucket = publication.bucket.name();
            let undone = drill::undo(&self.contexts.objects, &publication, &self.progress).await;
            let Undone { written, kept_under, restored } =
                undone.map_err(|error| vec![format!("the drill cannot end in bucket '{bucket}': {error}")])?;
            notes.extend((written > 0).then(|| {
                format!("bucket '{bucket}': moved {} of the drill to '{kept_under}'", counted(written, "object"))
            }));
            notes.extend((restored > 0).then(|| {
                format!("bucket '{bucket}': restoring {} that the drill has changed", counted(restored, "object"))
            }));
        }
        Ok(notes)
    }
}
