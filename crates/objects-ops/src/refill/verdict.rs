//! Decides between an object in a restored bucket and the other site's copy, which has other content.
//!
//! Times decide only which of them is current. The other one is kept, unless an application is known to have replaced it.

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
    /// Objects up to this time were there when the backup's stamp was written.
    pub stamped: u64,
    /// The last write that is known to be the restore's own.
    restored: u64,
}

impl Timeline {
    pub fn new(backup: Mark) -> Self {
        Self { stamped: backup.modified.min(backup.written), restored: backup.modified }
    }

    /// An object has its copy's content. If its time is new, the restore has reset that.
    pub fn see_equal(&mut self, modified: u64, copied: u64) {
        if modified > copied {
            self.restored = self.restored.max(modified);
        }
    }

    /// `copied` is the time of the version that the other site has.
    pub fn verdict(&self, modified: u64, copied: u64) -> Verdict {
        if modified <= copied {
            Verdict::Outdated
        } else if modified <= self.stamped {
            Verdict::Unreplicated
        } else if modified <= self.restored.saturating_add(RESTORE_SLACK_MS) {
            Verdict::Outdated
        } else {
            Verdict::Later
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Later, Outdated, Unreplicated};
    use super::*;

    #[test]
    fn a_restore_that_resets_times_is_no_edit() {
        let mut timeline = Timeline::new(Mark { serial: 1, written: 10_000, modified: 10_000 });
        let verdicts = [(9_000, 20_000), (9_000, 8_000), (50_000, 20_000)];
        assert_eq!(verdicts.map(|it| timeline.verdict(it.0, it.1)), [Outdated, Unreplicated, Later]);
        timeline.see_equal(49_500, 5_000);
        assert_eq!([50_000, 60_000].map(|modified| timeline.verdict(modified, 20_000)), [Outdated, Later]);
    }
}
