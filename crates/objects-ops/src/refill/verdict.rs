//! Decides between an object in a restored bucket and the other site's copy, which has other content.
//!
//! Times decide only which of them is current. The other one is kept, unless an application is known to have replaced it.

use std::time::Duration;

use rhio_blobs::bucket::Object;
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE};
use rhio_objects::publication::stamp::Mark;

/// How much later than the other objects a restore may have written the last one, in milliseconds.
const RESTORE_SLACK_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It came back with the backup.
    Outdated,
    /// It replaced the copy's version before the backup was taken.
    Unreplicated,
    /// An application has written it since the restore.
    Later,
}

/// Times by the storage's clock, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct Timeline {
    is_folder: bool,
    /// Objects up to this time were there when the backup's stamp was written.
    stamped: u64,
    /// The last write that is known to be the restore's own.
    restored: u64,
    /// Later writes may be those of an earlier attempt to refill the bucket.
    detected: u64,
    /// Whether the objects with their copy's content have its time too. `None` until one shows that.
    keeps_times: Option<bool>,
}

impl Timeline {
    pub fn of_server(backup: Mark, detected: u64) -> Self {
        let stamped = backup.modified.min(backup.written);
        Self { is_folder: false, stamped, restored: backup.modified, detected, keeps_times: None }
    }

    /// A folder reports the ctime, which every restore resets. So this uses the mtime, which a refill keeps.
    pub fn of_folder(backup: Mark) -> Self {
        Self { is_folder: true, stamped: backup.written, restored: 0, detected: u64::MAX, keeps_times: None }
    }

    fn time(&self, modified: u64, attributes: &Attributes) -> u64 {
        let mtime = attributes.get(MTIME_ATTRIBUTE).filter(|_| self.is_folder);
        let mtime = mtime.and_then(|seconds| Duration::try_from_secs_f64(seconds.parse().ok()?).ok());
        mtime.and_then(|mtime| mtime.as_millis().try_into().ok()).unwrap_or(modified)
    }

    /// The times of an object, and of the version that the other site has.
    pub fn times(&self, object: &Object, copied: &Put) -> Times {
        Times {
            object: self.time(object.modified, &object.attributes),
            copied: self.time(copied.modified, &copied.attributes),
        }
    }

    pub fn is_in_backup(&self, object: &Object) -> bool {
        self.time(object.modified, &object.attributes) <= self.stamped
    }

    /// An object has its copy's content. If its time is new, the restore has reset that.
    pub fn see_equal(&mut self, times: Times) {
        if times.object <= times.copied {
            self.keeps_times.get_or_insert(true);
        } else if times.object.saturating_add(RESTORE_SLACK_MS) < self.detected {
            self.restored = self.restored.max(times.object);
            self.keeps_times = Some(false);
        }
    }

    /// Whether the restore is known to have kept the modification times.
    pub fn keeps_times(&self) -> bool {
        self.keeps_times == Some(true)
    }

    pub fn verdict(&self, times: Times) -> Verdict {
        if times.object <= times.copied {
            Verdict::Outdated
        } else if times.object <= self.stamped {
            Verdict::Unreplicated
        } else if times.object <= self.restored.saturating_add(RESTORE_SLACK_MS) {
            Verdict::Outdated
        } else {
            Verdict::Later
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Times {
    pub object: u64,
    pub copied: u64,
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Later, Outdated, Unreplicated};
    use super::*;

    #[test]
    fn a_restore_that_resets_times_is_no_edit() {
        let times = |object, copied| Times { object, copied };
        let mut timeline = Timeline::of_server(Mark { serial: 1, written: 10_000, modified: 10_000 }, 70_000);
        let cases = [times(9_000, 20_000), times(9_000, 8_000), times(50_000, 20_000)];
        assert_eq!(cases.map(|it| timeline.verdict(it)), [Outdated, Unreplicated, Later]);
        timeline.see_equal(times(49_500, 5_000));
        timeline.see_equal(times(80_000, 5_000));
        assert_eq!([50_000, 60_000].map(|object| timeline.verdict(times(object, 20_000))), [Outdated, Later]);
    }
}
