//! The results of the throughput workloads: speed beside the baseline, and what each process cost.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::options::{Network, Side};
use crate::report::{spread, summary};
use crate::stats::median;
use crate::usage::{DAEMONS, Usage};

const MIB: f64 = 1024.0 * 1024.0;
/// The peak resident set of the author or of rclone, and of the subscriber.
const PEAKS: [&str; 2] = ["peak A, MiB", "peak B, MiB"];

/// How rates and CPU times are shown: the names of their units, and the factors from seconds and [`Run::amount`].
#[derive(Clone, Copy, Debug)]
pub struct Unit {
    rate: &'static str,
    rate_factor: f64,
    cpu: &'static str,
    cpu_factor: f64,
}

impl Unit {
    pub const MESSAGES: Self = Self { rate: "msg/s", rate_factor: 1.0, cpu: "µs/msg", cpu_factor: 1e6 };
    pub const WRITES: Self = Self { rate: "writes/s", cpu: "µs/write", ..Self::MESSAGES };
    pub const OBJECTS: Self = Self { rate: "objects/s", cpu: "µs/object", ..Self::MESSAGES };
    pub const BYTES: Self = Self { rate: "MiB/s", rate_factor: 1.0 / MIB, cpu: "ns/byte", cpu_factor: 1e9 };
}

/// One verified run of one contender.
#[derive(Clone, Debug)]
pub struct Run {
    /// Messages, writes, objects or bytes.
    amount: u64,
    pub time: Duration,
    usage: Usage,
    /// Further figures. Each name includes its unit.
    pub details: Vec<(&'static str, f64)>,
}

impl Run {
    pub fn new(amount: u64, time: Duration, usage: Usage) -> Self {
        Self { amount, time, usage, details: Vec::new() }
    }

    /// Adds the peak resident sets, in bytes: first of the author or of rclone, then of the subscriber.
    pub fn add_peaks(&mut self, peaks: impl IntoIterator<Item = u64>) {
        self.details.extend(PEAKS.into_iter().zip(peaks.into_iter().map(|bytes| bytes as f64 / MIB)));
    }

    pub fn rate(&self) -> f64 {
        self.amount as f64 / self.time.as_secs_f64()
    }

    /// The CPU seconds of both daemons.
    fn daemon_cpu(&self) -> f64 {
        self.usage.processes.iter().filter(|used| DAEMONS.contains(&used.who)).map(|used| used.seconds).sum()
    }

    /// The CPU time of each process per unit of work, followed by the details. A cluster's servers are summed.
    fn costs(&self, unit: Unit) -> Vec<(&'static str, f64)> {
        let Usage { processes, own, link, others } = &self.usage;
        let mut seconds = BTreeMap::new();
        for used in processes {
            *seconds.entry(used.who).or_insert(0.0) += used.seconds;
        }
        let mut costs: Vec<_> = seconds.into_iter().collect();
        costs.push(("benchmark", (own - link).max(0.0)));
        costs.extend((*link > 0.0).then_some(("link", *link)));
        costs.iter_mut().for_each(|(_, cost)| *cost *= unit.cpu_factor / self.amount as f64);
        costs.extend((*link > 0.0).then(|| ("link, cores", link / self.time.as_secs_f64())));
        costs.push(("other programs, cores", *others));
        costs.extend(&self.details);
        costs
    }
}

/// One contender's runs of a workload, by round.
#[derive(Debug)]
pub struct Series {
    pub name: &'static str,
    runs: BTreeMap<usize, Run>,
}

impl Series {
    /// The highest peak resident set of either daemon in any run.
    pub fn highest_peak_mib(&self) -> f64 {
        let details = self.runs.values().flat_map(|run| &run.details);
        details.filter(|(name, _)| PEAKS.contains(name)).map(|(_, mib)| *mib).fold(0.0, f64::max)
    }

    fn rates(&self, unit: Unit) -> Vec<f64> {
        self.runs.values().map(|run| run.rate() * unit.rate_factor).collect()
    }

    /// The samples of each cost.
    fn costs(&self, unit: Unit) -> BTreeMap<&'static str, Vec<f64>> {
        let mut samples = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in self.runs.values().flat_map(|run| run.costs(unit)) {
            samples.entry(name).or_default().push(value);
        }
        samples
    }
}

/// One workload over one network.
#[derive(Debug)]
pub struct Row {
    pub name: String,
    pub network: Network,
    unit: Unit,
    contenders: Vec<Series>,
}

impl Row {
    pub fn new(name: String, network: Network, unit: Unit) -> Self {
        Self { name, network, unit, contenders: Vec::new() }
    }

    pub fn add(&mut self, contender: &'static str, round: usize, run: Run) {
        match self.contenders.iter_mut().find(|series| series.name == contender) {
            Some(series) => drop(series.runs.insert(round, run)),
            None => self.contenders.push(Series { name: contender, runs: [(round, run)].into() }),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.contenders.is_empty()
    }

    /// The runs of the daemon under test.
    pub fn rhio(&self) -> Option<&Series> {
        self.contenders.iter().find(|series| series.name == Side::Rhio.name())
    }

    /// The other contenders, the fastest first. Those that dropped out early or failed a run come last.
    pub fn baselines(&self) -> Vec<&Series> {
        let mut baselines: Vec<_> = self.contenders.iter().filter(|series| series.name != Side::Rhio.name()).collect();
        let speed = |series: &Series| median(&series.rates(self.unit));
        baselines.sort_by(|a, b| b.runs.len().cmp(&a.runs.len()).then(speed(b).total_cmp(&speed(a))));
        baselines
    }

    /// A figure of the daemon under test divided by that of the fastest baseline, for each round that both completed.
    pub fn ratios(&self, figure: fn(&Run) -> f64) -> Vec<f64> {
        let Some((rhio, baseline)) = self.rhio().zip(self.baselines().first().copied()) else { return Vec::new() };
        let ratios = rhio.runs.iter().filter_map(|(round, run)| Some(figure(run) / figure(baseline.runs.get(round)?)));
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }

    /// The result in a few words.
    pub fn summary(&self) -> String {
        format!("ratio {}", spread(&self.ratios(Run::rate), 2))
    }
}

/// The results as Markdown: for each network, a table of speed and one of costs.
pub fn tables(rows: &[Row]) -> String {
    let mut out = String::new();
    for network in Network::ALL {
        let title = network.title();
        let rows: Vec<_> = rows.iter().filter(|row| row.network == network).collect();
        if !rows.is_empty() {
            let _ = writeln!(out, "{title}: median (range)\n\n{}", speed_table(&rows));
            let _ = writeln!(out, "{title}: CPU time and memory, medians\n\n{}", cost_table(&rows));
        }
    }
    out
}

fn speed_table(rows: &[&Row]) -> String {
    // Only another daemon has a CPU time to compare.
    let compares_cpu = rows.iter().any(|row| !row.ratios(Run::daemon_cpu).is_empty());
    let mut head = vec!["work", "ratio", "unit", "rhio", "baseline", "its rate"];
    head.extend(compares_cpu.then_some("ratio of the daemons' CPU time"));
    let line = |row: &&Row| {
        let rates = |series: Option<&Series>| spread(&series.map_or(Vec::new(), |series| series.rates(row.unit)), 0);
        let baseline = row.baselines().first().copied();
        let mut cells = vec![
            row.name.clone(),
            spread(&row.ratios(Run::rate), 2),
            row.unit.rate.to_owned(),
            rates(row.rhio()),
            baseline.map_or("-", |series| series.name).to_owned(),
            rates(baseline),
        ];
        cells.extend(compares_cpu.then(|| spread(&row.ratios(Run::daemon_cpu), 2)));
        cells
    };
    markdown(&head, rows.iter().map(line))
}

fn cost_table(rows: &[&Row]) -> String {
    let mut all = Vec::new();
    for row in rows {
        all.extend(row.rhio().into_iter().chain(row.baselines().first().copied()).map(|series| (row, series)));
    }
    let mut columns = Vec::new();
    for (name, _) in all.iter().flat_map(|(row, series)| series.runs.values().flat_map(|run| run.costs(row.unit))) {
        if !columns.contains(&name) {
            columns.push(name);
        }
    }
    // The names of CPU times have no unit, and come first.
    columns.sort_by_key(|name| name.contains(','));
    let lines = all.iter().map(|(row, series)| {
        let costs = series.costs(row.unit);
        let cell = |name| costs.get(name).map_or(String::new(), |samples| spread(&[median(samples)], 2));
        let front = [row.name.as_str(), series.name, row.unit.cpu].map(str::to_owned);
        front.into_iter().chain(columns.iter().map(cell)).collect()
    });
    markdown(&[["work", "by", "CPU unit"].as_slice(), &columns].concat(), lines)
}

fn markdown(head: &[&str], lines: impl Iterator<Item = Vec<String>>) -> String {
    let mut out = format!("| {} |\n|{}\n", head.join(" | "), " --- |".repeat(head.len()));
    for cells in lines {
        let _ = writeln!(out, "| {} |", cells.join(" | "));
    }
    out
}

/// The results as JSON, with every contender and every sample.
pub fn json(rows: &[Row]) -> Value {
    let contender = |series: &Series, unit| {
        let costs: Map<_, _> = series.costs(unit).iter().map(|(name, all)| (name.to_string(), summary(all))).collect();
        let processes =
            series.runs.iter().flat_map(|(round, run)| run.usage.processes.iter().map(move |used| (round, used)));
        let threads: Value = processes
            .map(|(round, used)| json!({"round": round, "process": used.who, "seconds": used.threads.0}))
            .collect();
        json!({"name": series.name, "rate": summary(&series.rates(unit)), "costs": costs, "threads": threads})
    };
    let row = |row: &Row| {
        json!({
            "name": row.name,
            "network": row.network.name(),
            "rate_unit": row.unit.rate,
            "cpu_unit": row.unit.cpu,
            "baseline": row.baselines().first().map(|series| series.name),
            "ratio": summary(&row.ratios(Run::rate)),
            "contenders": row.contenders.iter().map(|series| contender(series, row.unit)).collect::<Value>(),
        })
    };
    rows.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::{Threads, Used};

    /// Runs of one second, each with its contender, round and number of messages.
    fn row(runs: &[(&'static str, usize, u64)]) -> Row {
        let mut row = Row::new("work".to_owned(), Network::Link, Unit::MESSAGES);
        for (contender, round, amount) in runs {
            let server = Used { who: "nats A", seconds: 0.001, threads: Threads::default() };
            let usage = Usage { processes: vec![server.clone(), server], own: 0.0, link: 0.0, others: 0.0 };
            row.add(contender, *round, Run::new(*amount, Duration::from_secs(1), usage));
        }
        row
    }

    #[test]
    fn ratios_pair_the_runs_of_one_round_with_the_fastest_baseline() {
        let rhio = [("rhio", 0, 20), ("rhio", 1, 60), ("rhio", 2, 99)];
        let baselines = [("slow", 0, 5), ("slow", 1, 25), ("fast", 1, 20), ("fast", 0, 20), ("dropped", 0, 21)];
        let rows = [row(&[&rhio[..], &baselines].concat())];
        assert_eq!(rows[0].ratios(Run::rate), [1.0, 3.0]);
        let tables = tables(&rows);
        assert!(tables.contains("| work | 2.00 (1.00 .. 3.00) | msg/s | 60 (20 .. 99) | fast |"), "{tables}");
        assert!(tables.contains("| work | fast | µs/msg | 100.00 |"), "a site's servers are summed: {tables}");
        assert_eq!(json(&rows)[0]["ratio"]["median"], 2.0);
    }

    #[test]
    fn one_side_alone_has_no_ratio() {
        let rows = [row(&[("rhio", 0, 20)])];
        assert!(tables(&rows).contains("| work | - | msg/s | 20 | - | - |"), "{}", tables(&rows));
    }
}
