//! Plays a script against two sites, and reports the events to the oracle.

use super::oracle::{Oracle, Tally};
use super::script::{Script, Step};
use super::sites::{Active, CONSUMERS, Command, Consumer, Hold, Site, Sites, Status, Verb};

/// How many ticks replication and status may take to catch up.
const MAX_TICKS: usize = 40;
/// How many times an operator reads the status and acts on it, before a standby must be ready.
const MAX_REPAIRS: usize = 8;

/// One seed's run. An error describes a broken promise.
pub struct Run {
    script: Script,
    oracle: Oracle,
    declared: Vec<Consumer>,
    homes: [Site; 2],
    is_running: [bool; 2],
    is_linked: bool,
    log: fn(std::fmt::Arguments<'_>),
}

impl Run {
    /// `log` gets a line for each step and each result.
    pub fn new(seed: u64, log: fn(std::fmt::Arguments<'_>)) -> Self {
        let mut script = Script::new(seed);
        let declared = script.manifest();
        log(format_args!("declared at both sites: {declared:?}"));
        let oracle = Oracle::new(&declared);
        Self { script, oracle, declared, homes: [0; 2], is_running: [true; 2], is_linked: true, log }
    }

    /// The consumers that the driver must create at site 1 before rhio starts. All exist at site 0.
    pub fn declared(&self) -> &[Consumer] {
        &self.declared
    }

    /// The outcomes so far.
    pub fn tally(&self) -> &Tally {
        &self.oracle.tally
    }

    /// Plays a few procedures, repairs the sites as status advises, and drains the stream.
    pub async fn episode(&mut self, sites: &mut impl Sites) -> Result<(), String> {
        self.step(sites, Step::Wait).await?;
        for step in self.script.episode(self.homes) {
            self.step(sites, step).await?;
        }
        self.recover(sites).await
    }

    /// Shows that the standby was ready: a planned move with a backlog must succeed.
    pub async fn finish(&mut self, sites: &mut impl Sites) -> Result<(), String> {
        self.step(sites, Step::Publish { site: self.homes[0], count: 3 }).await?;
        for (consumer, home) in self.homes.into_iter().enumerate() {
            for (site, verb) in [(home, Verb::Demote), (1 - home, Verb::Promote)] {
                if !self.command(sites, Command { site, verb, only: Some(consumer) }).await? {
                    return Err("a planned move to a ready standby has failed".to_owned());
                }
            }
        }
        self.recover(sites).await
    }

    async fn step(&mut self, sites: &mut impl Sites, step: Step) -> Result<(), String> {
        if !matches!(step, Step::Run(_)) {
            (self.log)(format_args!("{step:?}"));
        }
        match step {
            Step::Publish { site, count } if self.is_running[site] => {
                for _ in 0..count {
                    let id = self.oracle.publish(site);
                    (self.log)(format_args!("  message {id}"));
                    sites.publish(site, id).await;
                }
            }
            Step::Receive { site, consumer, count, hold } if self.is_running[site] => {
                sites.acknowledge(site, consumer).await;
                let ids = sites.receive(site, consumer, count, hold).await;
                (self.log)(format_args!("  received {ids:?}"));
                ids.into_iter().try_for_each(|id| self.oracle.received(site, consumer, id))?;
            }
            Step::Acknowledge(site) if self.is_running[site] => {
                for consumer in 0..CONSUMERS.len() {
                    sites.acknowledge(site, consumer).await;
                }
            }
            Step::Evict { site, percent } if self.is_running[site] => self.evict(sites, site, percent).await,
            Step::Link { is_up } => {
                self.is_linked = is_up;
                sites.set_link(is_up).await;
            }
            Step::Stop(site) if self.is_running[site] => {
                self.is_running[site] = false;
                sites.stop(site).await;
            }
            Step::Start(site) if !self.is_running[site] => {
                self.is_running[site] = true;
                sites.start(site).await;
            }
            Step::Restart(site) if self.is_running[site] => sites.restart(site).await,
            Step::Wait if self.is_linked && self.is_running == [true; 2] => drop(self.wait(sites).await?),
            Step::Wait => sites.tick().await,
            Step::Run(command) if self.is_running[command.site] => drop(self.command(sites, command).await?),
            _ => (self.log)(format_args!("  skipped")),
        }
        Ok(())
    }

    /// Returns whether it has succeeded.
    async fn command(&mut self, sites: &mut impl Sites, command: Command) -> Result<bool, String> {
        (self.log)(format_args!("{command:?}"));
        let output = sites.command(command).await;
        (self.log)(format_args!("  {output:?}"));
        match &output {
            Ok(moved) => self.oracle.succeeded(command, moved)?,
            Err(_) => self.oracle.count("refusal"),
        }
        Ok(output.is_ok())
    }

    async fn evict(&mut self, sites: &mut impl Sites, site: Site, percent: usize) {
        for consumer in 0..CONSUMERS.len() {
            let status = sites.status(site, consumer).await;
            if status.active != Active::Source || status.problem.is_some() || !self.oracle.is_paused(site, consumer) {
                return;
            }
        }
        let mut ids = sites.stored(site).await;
        // Counted from the messages that an application still needs, since older ones pile up during a run.
        let old = ids.iter().take_while(|id| self.oracle.is_settled(**id)).count();
        let replicated = ids.iter().take_while(|id| self.oracle.is_replicated(**id)).count();
        ids.truncate(replicated.min(old + (ids.len() - old) * percent / 100));
        (self.log)(format_args!("  evicted {ids:?}"));
        self.oracle.evicted(site, &ids);
        sites.evict(site, ids.len()).await;
    }

    /// Waits until both sites have every message and show the right roles. Returns each consumer's status at both.
    async fn wait(&mut self, sites: &mut impl Sites) -> Result<Vec<[Status; 2]>, String> {
        let mut result = Ok(Vec::new());
        for _ in 0..MAX_TICKS {
            sites.tick().await;
            result = self.look(sites).await;
            if result.is_ok() {
                break;
            }
        }
        (self.log)(format_args!("  {result:?}"));
        result
    }

    async fn look(&mut self, sites: &mut impl Sites) -> Result<Vec<[Status; 2]>, String> {
        for site in 0..2 {
            if !self.oracle.stored(site, &sites.stored(site).await) {
                return Err(format!("site {site} lacks messages"));
            }
        }
        let mut all = Vec::new();
        for consumer in 0..CONSUMERS.len() {
            let statuses = [sites.status(0, consumer).await, sites.status(1, consumer).await];
            self.oracle.check_status(consumer, statuses)?;
            all.push(statuses);
        }
        Ok(all)
    }

    /// Ends every outage, and follows the advice until each consumer has one active site and a ready standby.
    async fn recover(&mut self, sites: &mut impl Sites) -> Result<(), String> {
        (self.log)(format_args!("recovery"));
        self.step(sites, Step::Link { is_up: true }).await?;
        for site in 0..2 {
            if !self.is_running[site] {
                self.step(sites, Step::Start(site)).await?;
            }
            self.step(sites, Step::Acknowledge(site)).await?;
        }
        for _ in 0..MAX_REPAIRS {
            let mut is_done = true;
            for (consumer, statuses) in self.wait(sites).await?.into_iter().enumerate() {
                is_done &= self.repair(sites, consumer, statuses).await?;
            }
            if is_done {
                return (0..CONSUMERS.len()).try_for_each(|consumer| self.oracle.drained(consumer));
            }
        }
        Err("following the advice does not lead to one active site and a ready standby".to_owned())
    }

    /// Returns whether the consumer is drained and has a ready standby.
    async fn repair(
        &mut self,
        sites: &mut impl Sites,
        consumer: Consumer,
        statuses: [Status; 2],
    ) -> Result<bool, String> {
        // The operator may take either site for the right one.
        let chosen = self.script.site();
        let command = |site, verb| Command { site, verb, only: Some(consumer) };
        if statuses.iter().any(|status| status.problem.is_some()) {
            self.command(sites, command(1 - chosen, Verb::Demote)).await?;
            self.command(sites, command(chosen, Verb::Force)).await?;
            return Ok(false);
        }
        let Some(site) = statuses.iter().position(|status| status.active == Active::Here) else {
            if !self.command(sites, command(chosen, Verb::Promote)).await? {
                self.command(sites, command(chosen, Verb::Force)).await?;
            }
            return Ok(false);
        };
        self.homes[consumer] = site;
        self.step(sites, Step::Receive { site, consumer, count: usize::MAX, hold: Hold::Nothing }).await?;
        Ok(statuses[1 - site].ready == Some(true))
    }
}
