//! Memory, disk and time for buckets with millions of objects.

mod catalogs;
mod end_to_end;
mod recorder;
mod state;

use crate::options::{Options, Part};
use crate::report::Report;
use recorder::Recorder;

/// Measures each object count of the wanted parts.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    for &entries in options.catalog_entries.iter().filter(|_| options.wants(Part::Catalogs)) {
        let mut recorder = Recorder::new(options, report, "Synthetic catalog", entries);
        let result = catalogs::measure(entries, !options.no_standbys, &mut recorder).await;
        crate::keep(failed, &format!("catalog of {entries} entries"), result);
    }
    for &objects in options.scale_objects.iter().filter(|_| options.wants(Part::Scale)) {
        let mut recorder = Recorder::new(options, report, "End to end", objects);
        let result = end_to_end::measure(objects, &mut recorder).await;
        crate::keep(failed, &format!("{objects} objects end to end"), result);
    }
}
