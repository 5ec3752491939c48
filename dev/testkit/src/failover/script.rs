//! Random steps: the runbook's procedures with an operator's mistakes, amid traffic and faults.

use fastrand::Rng;

use super::sites::{CONSUMERS, Command, Consumer, Hold, Site, Verb};

/// One step. It is skipped if it needs a site that is stopped.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Publish {
        site: Site,
        count: usize,
    },
    /// Acknowledges the previous batch first.
    Receive {
        site: Site,
        consumer: Consumer,
        count: usize,
        hold: Hold,
    },
    Acknowledge(Site),
    /// Only at a standby, and only replicated messages: anything else would be lost without any move.
    Evict {
        site: Site,
        percent: usize,
    },
    Link {
        is_up: bool,
    },
    Stop(Site),
    Start(Site),
    Restart(Site),
    /// Until replication and status have caught up.
    Wait,
    Run(Command),
}

/// Draws the steps.
pub struct Script(Rng);

impl Script {
    pub fn new(seed: u64) -> Self {
        Self(Rng::with_seed(seed))
    }

    pub fn site(&mut self) -> Site {
        self.below(2)
    }

    /// The consumers that a manifest declares at the standby too.
    pub fn manifest(&mut self) -> Vec<Consumer> {
        (0..CONSUMERS.len()).filter(|_| self.chance(20)).collect()
    }

    /// A few procedures. `homes` has each consumer's active site, and the operator assumes that every procedure works.
    pub fn episode(&mut self, mut homes: [Site; 2]) -> Vec<Step> {
        let mut steps = Vec::new();
        for _ in 0..=self.below(3) {
            steps.push(Step::Publish { site: homes[0], count: 2 + self.below(5) });
            for _ in 0..=self.below(4) {
                steps.push(self.traffic(homes));
            }
            steps.extend(self.chance(60).then_some(Step::Wait));
            if self.chance(15) {
                steps.extend([Step::Wait, Step::Evict { site: 1 - homes[0], percent: 30 + self.below(71) }]);
            }
            let before = homes;
            let mut procedure = self.procedure(&mut homes);
            while !procedure.is_empty() && self.chance(45) {
                self.make_mistake(&mut procedure);
            }
            for step in procedure {
                steps.push(step);
                while self.chance(25) {
                    let homes = if self.chance(50) { before } else { homes };
                    steps.push(if self.chance(70) { self.traffic(homes) } else { self.fault() });
                }
            }
        }
        steps
    }

    fn procedure(&mut self, homes: &mut [Site; 2]) -> Vec<Step> {
        let consumer = self.below(CONSUMERS.len());
        let only = self.chance(if homes[0] == homes[1] { 25 } else { 80 }).then_some(consumer);
        let from = homes[consumer];
        let to = 1 - from;
        let run = |site, verb| Step::Run(Command { site, verb, only });
        let work = self.receive(to, consumer);
        let publish = Step::Publish { site: to, count: 1 + self.below(3) };
        let lost = |outage, repair| {
            vec![outage, run(to, Verb::Force), publish, work, repair, Step::Wait, run(from, Verb::Demote)]
        };
        let (steps, home) = match self.below(10) {
            // A planned move, which is also the way back.
            0..4 => (vec![run(from, Verb::Demote), Step::Acknowledge(from), run(to, Verb::Promote), work], to),
            4 => (lost(Step::Stop(from), Step::Start(from)), to),
            5 | 6 => (lost(Step::Link { is_up: false }, Step::Link { is_up: true }), to),
            // A planned move that is cancelled.
            7 => (vec![run(from, Verb::Demote), run(from, Verb::Promote)], from),
            // A drill.
            _ => (vec![run(to, Verb::Force), publish, work, run(to, Verb::Demote)], from),
        };
        Command { site: home, verb: Verb::Promote, only }.consumers().for_each(|moved| homes[moved] = home);
        steps
    }

    /// Skips, repeats or swaps a step, or runs a command at the wrong site or with other options.
    fn make_mistake(&mut self, steps: &mut Vec<Step>) {
        let at = self.below(steps.len());
        let other = self.below(steps.len());
        match (self.below(6), &mut steps[at]) {
            (0, Step::Run(command)) => command.site = 1 - command.site,
            (1, Step::Run(command)) if command.verb == Verb::Promote => command.verb = Verb::Force,
            (1, Step::Run(command)) if command.verb == Verb::Force => command.verb = Verb::Promote,
            (2, Step::Run(command)) => command.only = command.only.xor(Some(other % CONSUMERS.len())),
            (3, &mut step) => steps.insert(at.max(other) + 1, step),
            (4, _) => steps.swap(at, other),
            _ => drop(steps.remove(at)),
        }
    }

    fn traffic(&mut self, homes: [Site; 2]) -> Step {
        let consumer = self.below(CONSUMERS.len());
        let site = if self.chance(80) { homes[consumer] } else { 1 - homes[consumer] };
        if self.chance(35) { Step::Publish { site, count: 1 + self.below(3) } } else { self.receive(site, consumer) }
    }

    fn receive(&mut self, site: Site, consumer: Consumer) -> Step {
        let hold = match self.below(8) {
            0 => Hold::First,
            1 => Hold::All,
            _ => Hold::Nothing,
        };
        Step::Receive { site, consumer, count: 1 + self.below(6), hold }
    }

    fn fault(&mut self) -> Step {
        match self.below(8) {
            0 => Step::Link { is_up: false },
            1 | 2 => Step::Link { is_up: true },
            3 | 4 => Step::Restart(self.site()),
            5 => Step::Evict { site: self.site(), percent: 100 },
            _ => Step::Wait,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0.u64(..bound as u64) as usize
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }
}
