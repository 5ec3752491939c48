//! Judges what the applications have received by what the commands have printed.
//!
//! A second delivery of a message is a replay, even if the first was not acknowledged. A message that is never
//! delivered is skipped. Each needs a statement that covers it. A failed command covers nothing, and neither do the
//! numbers of a planned promotion.

use std::collections::{BTreeMap, BTreeSet};

use super::allowances::Allowances;
use super::sites::{Active, Command, Consumer, Id, Moved, Problem, Site, Status, Verb, selects};

/// How often each kind of outcome has occurred.
pub type Tally = BTreeMap<&'static str, u64>;

/// A consumer at one site, according to the commands that have succeeded there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Paused,
    Active,
    /// Forced beside an active source. What it delivers does not count as processed.
    Drill,
    /// A manifest has created it at the start of the stream, and status reports the conflict.
    Declared,
}

/// One consumer at both sites.
#[derive(Default)]
struct Application {
    states: [State; 2],
    /// A command has reported that the other site does not know what this one delivers.
    is_contested: [bool; 2],
    /// Processed, or skipped in an earlier episode.
    settled: BTreeSet<Id>,
    processed: [BTreeSet<Id>; 2],
    drilled: [BTreeSet<Id>; 2],
    /// What it has processed since a drill was forced again without the source. Only a comparison ends that drill.
    after_drill: [Option<BTreeSet<Id>>; 2],
    replays: Allowances,
    skips: Allowances,
    /// Planned promotions of a paused consumer in this episode.
    moves: u64,
}

/// The history of one run.
#[derive(Default)]
pub struct Oracle {
    applications: [Application; 2],
    published: Id,
    /// By the site that has stored them first: messages that the other may lack.
    unreplicated: [BTreeSet<Id>; 2],
    evicted: [BTreeSet<Id>; 2],
    pub tally: Tally,
}

impl Application {
    fn all_processed(&self) -> BTreeSet<Id> {
        &self.processed[0] | &self.processed[1]
    }

    fn demote(&mut self, site: Site, moved: &Moved) {
        self.states[site] = State::Paused;
        self.is_contested[site] = false;
        if moved.gives_up_position {
            self.replays.allow_each(self.after_drill[site].as_mut().map(std::mem::take).unwrap_or_default());
        }
    }
}

impl Oracle {
    /// Every consumer is active at site 0, and the `declared` ones at site 1 too.
    pub fn new(declared: &[Consumer]) -> Self {
        let mut oracle = Self::default();
        for (consumer, application) in oracle.applications.iter_mut().enumerate() {
            let is_declared = declared.contains(&consumer);
            application.states = [State::Active, if is_declared { State::Declared } else { State::Paused }];
            application.is_contested = [false, is_declared];
        }
        oracle
    }

    pub fn count(&mut self, outcome: &'static str) {
        *self.tally.entry(outcome).or_default() += 1;
    }

    /// Returns the id of a new message.
    pub fn publish(&mut self, site: Site) -> Id {
        self.published += 1;
        self.unreplicated[site].insert(self.published);
        self.published
    }

    pub fn is_replicated(&self, id: Id) -> bool {
        !self.unreplicated.iter().any(|ids| ids.contains(&id))
    }

    pub fn is_paused(&self, site: Site, consumer: Consumer) -> bool {
        self.applications[consumer].states[site] == State::Paused
    }

    /// Whether no application is waiting for a message.
    pub fn is_settled(&self, id: Id) -> bool {
        let mut applications = self.applications.iter().enumerate();
        applications.all(|(consumer, application)| !selects(consumer, id) || application.settled.contains(&id))
    }

    /// Records a site's messages. Returns whether it has all of the other site's.
    pub fn stored(&mut self, site: Site, ids: &[Id]) -> bool {
        self.unreplicated[1 - site].retain(|id| !ids.contains(id));
        self.unreplicated[1 - site].is_empty()
    }

    pub fn evicted(&mut self, site: Site, ids: &[Id]) {
        self.evicted[site].extend(ids);
    }

    pub fn received(&mut self, site: Site, consumer: Consumer, id: Id) -> Result<(), String> {
        let application = &mut self.applications[consumer];
        let state = application.states[site];
        if state == State::Paused {
            return Err(format!("consumer {consumer} delivers at site {site}, where no command has promoted it"));
        }
        if state == State::Drill {
            application.drilled[site].insert(id);
            self.count("delivered in a drill");
            return Ok(());
        }
        let is_replay = application.processed.iter().any(|ids| ids.contains(&id));
        let is_declared = state == State::Declared && !application.processed[site].contains(&id);
        if is_replay && !is_declared && !application.replays.claim(id) {
            return Err(format!("consumer {consumer} replays message {id} at site {site}, and no command said so"));
        }
        if application.is_contested[site] {
            application.replays.allow_each([id]);
        }
        application.processed[site].insert(id);
        application.settled.insert(id);
        if let Some(ids) = &mut application.after_drill[site] {
            ids.insert(id);
        }
        self.count(if is_replay { "announced replay" } else { "first delivery" });
        Ok(())
    }

    /// Takes the output of a command that has succeeded.
    pub fn succeeded(&mut self, command: Command, output: &[Moved]) -> Result<(), String> {
        if !command.consumers().eq(output.iter().map(|moved| moved.consumer)) {
            return Err("the command has succeeded for other consumers than it names".to_owned());
        }
        for moved in output {
            match command.verb {
                Verb::Demote => self.applications[moved.consumer].demote(command.site, moved),
                Verb::Promote | Verb::Force => self.promoted(command, moved),
            }
        }
        Ok(())
    }

    fn promoted(&mut self, command: Command, moved: &Moved) {
        let site = command.site;
        let other = 1 - site;
        let application = &mut self.applications[moved.consumer];
        let before = application.states[site];
        let is_forced = command.verb == Verb::Force;
        let is_standby = before == State::Paused && !moved.keeps_position;
        if is_forced && moved.is_source_active && (is_standby || before == State::Drill) {
            application.states[site] = State::Drill;
            return self.count("drill");
        }
        application.states[site] = State::Active;
        let is_warned = moved.is_source_active || moved.is_source_unknown;
        if !is_warned {
            application.after_drill[site] = None;
        } else if before == State::Drill {
            application.after_drill[site].get_or_insert_default();
        }
        if is_warned && application.states[other] != State::Paused {
            application.is_contested = [true; 2];
        } else if application.states[other] == State::Paused && !is_warned {
            application.is_contested = [false; 2];
        }
        if !is_forced {
            application.moves += u64::from(before == State::Paused);
            return self.count("planned promotion");
        }
        let processed = application.all_processed();
        application.replays.allow_some(moved.replayed.unwrap_or(0), &processed);
        if moved.is_lagging || moved.is_source_unknown {
            application.replays.allow_each(&self.unreplicated[other] & &processed);
        }
        let passed = &(&self.evicted[site] | &application.drilled[site]) - &application.settled;
        application.skips.allow_some(moved.skipped.unwrap_or(u64::MAX), &passed);
        self.count(if moved.is_source_unknown { "forced without the source" } else { "forced with the source" });
    }

    /// Checks the status of two sites that can reach each other.
    pub fn check_status(&mut self, consumer: Consumer, statuses: [Status; 2]) -> Result<(), String> {
        let application = &mut self.applications[consumer];
        for (site, status) in statuses.iter().enumerate() {
            let expected = match [site, 1 - site].map(|site| application.states[site] != State::Paused) {
                [true, true] => Active::Both,
                [true, false] => Active::Here,
                [false, true] => Active::Source,
                [false, false] => Active::Neither,
            };
            if status.active != expected || (expected == Active::Both) != (status.problem == Some(Problem::BothActive))
            {
                return Err(format!("site {site} shows {status:?} for consumer {consumer}, which is {expected:?}"));
            }
        }
        if statuses.iter().all(|status| status.problem.is_none()) {
            application.is_contested = [false; 2];
            if application.states[1] == State::Declared {
                application.states[1] = State::Active;
            }
        }
        match statuses[0].problem.or(statuses[1].problem) {
            Some(Problem::BothActive) => self.count("both active reported"),
            Some(Problem::Diverged) => self.count("divergence reported"),
            None => {}
        }
        Ok(())
    }

    /// Ends an episode, once the only active site has delivered everything. Its statements expire.
    pub fn drained(&mut self, consumer: Consumer) -> Result<(), String> {
        let application = &mut self.applications[consumer];
        let mut skipped = 0;
        for id in (1..=self.published).filter(|id| selects(consumer, *id)) {
            if application.settled.insert(id) {
                if !application.skips.claim(id) {
                    return Err(format!("consumer {consumer} skips message {id}, and no command said so"));
                }
                skipped += 1;
            }
        }
        application.after_drill = Default::default();
        let moves = std::mem::take(&mut application.moves);
        let is_clean = std::mem::take(&mut application.replays).is_empty();
        let is_clean = std::mem::take(&mut application.skips).is_empty() && is_clean;
        *self.tally.entry("announced skip").or_default() += skipped;
        *self.tally.entry("move with nothing excused").or_default() += if is_clean { moves } else { 0 };
        Ok(())
    }
}
