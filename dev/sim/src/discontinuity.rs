//! The events after which a subscriber's checkpoint alone no longer shows which messages it has.

use std::collections::BTreeSet;

use crate::base::{MS, NodeId, SECOND, name};
use crate::config::Discontinuity;
use crate::model::clients::ClientId;
use crate::model::history::id_of;
use crate::world::World;

/// The only node that publishes in these runs.
const AUTHOR: NodeId = 0;

impl World {
    /// Schedules the run's discontinuity, if it has one.
    pub(crate) fn begin_discontinuity(&mut self) {
        match self.config.discontinuity {
            Some(Discontinuity::Backup { after }) => {
                self.awaits_backup = true;
                self.after(after, Self::restore_backups);
            }
            Some(Discontinuity::KeyChange { after }) => self.after(after, Self::change_key),
            Some(Discontinuity::ClockSteps { mean }) => {
                // `docs/design/recovery.md` excludes a source that loses its end while its clock goes back.
                self.sites[AUTHOR].syncs_data = true;
                self.strike_later(mean, Self::step_clock);
            }
            None => {}
        }
    }

    fn restore_backups(&mut self) {
        self.config.readers(AUTHOR).into_iter().for_each(|subscriber| self.restore_backup(subscriber));
        self.awaits_backup = false;
        let procs: Vec<_> = self.procs.keys().copied().collect();
        procs.into_iter().for_each(|proc| self.wake(proc));
    }

    /// Replaces a destination by a backup of the source.
    fn restore_backup(&mut self, site: NodeId) {
        self.note(|| format!("{} restores a backup of the source", name(site)));
        let backup = self.sites[AUTHOR].data.backup(self.now);
        let mut restored = BTreeSet::new();
        for message in backup.from(0) {
            restored.insert(id_of(message));
            self.history.writes[site].stored(message.time, id_of(message), ClientId::MAX, BTreeSet::new());
        }
        // The operator has chosen to start from this backup, without the earlier messages that it lacks.
        let lacking = (0..self.history.published.len()).filter(|id| !restored.contains(id));
        self.history.removed.extend(lacking.map(|id| (site, id)));
        self.sites[site].data = backup;
    }

    /// Every node restarts with a configuration that has the author's new key.
    fn change_key(&mut self) {
        self.note(|| format!("{} gets a new key", name(AUTHOR)));
        let procs: Vec<_> = self.procs.keys().copied().collect();
        procs.into_iter().for_each(|proc| self.kill(proc));
        self.replace_key(AUTHOR);
        for node in 0..self.sites.len() {
            self.start(node);
        }
    }

    fn step_clock(&mut self) {
        let step = self.rng.between(MS, 5 * SECOND);
        self.note(|| format!("the clock of {}'s stream goes back by {} ms", name(AUTHOR), step / MS));
        self.sites[AUTHOR].clock_lag += step;
    }
}
