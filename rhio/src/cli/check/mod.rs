//! `rhio check`: tests everything that the configuration names, without starting a daemon.
//!
//! Nothing is created, written or deleted anywhere. Probes run concurrently, each with a timeout, and are printed in a
//! fixed order as they finish. If a daemon with this node's key is running, it reports which peers are connected;
//! otherwise the peers are dialled with that key.

mod buckets;
mod collections;
mod daemon;
mod environment;
mod finding;
mod guarantees;
mod leaf;
mod local;
mod moves;
mod nats;
mod patterns;
mod peers;
mod permissions;
mod ports;
mod queue_storage;
mod readers;
mod relays;
mod s3_gateway;
mod sizing;
mod stale_state;
mod standby_streams;
mod streams;
mod upgrade;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use rhio_config::{ConfigError, Loaded, Problem};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cli::output;
use crate::cli::render::numbers::counted;
use crate::terminal;

use environment::Environment;
use finding::{CheckResult, Finding, Item, Outcome};

/// The timeout for all probes together.
const TIMEOUT: Duration = Duration::from_secs(18);

/// Starts one check in a task of its own.
type Probe = Box<dyn FnOnce(Arc<Environment>) -> JoinHandle<CheckResult> + Send>;

/// The checks to run, in the order in which they are printed.
#[derive(Default)]
struct Plan(Vec<(Item, Probe)>);

impl Plan {
    fn add<F>(&mut self, item: Item, probe: impl FnOnce(Arc<Environment>) -> F + Send + 'static)
    where
        F: Future<Output = CheckResult> + Send + 'static,
    {
        self.0.push((item, Box::new(move |env| tokio::spawn(probe(env)))));
    }

    /// Adds a result that needs no probe.
    fn known(&mut self, item: Item, result: CheckResult) {
        self.add(item, |_| std::future::ready(result));
    }
}

/// Runs all checks and prints their results. Exits with failure if any check fails.
pub async fn run(loaded: Loaded, verbose: bool, json: bool) -> ExitCode {
    let deadline = Instant::now() + TIMEOUT;
    let Loaded { config, file, warnings, .. } = loaded;
    let env = &Arc::new(Environment::new(config));
    let mut plan = Plan::default();
    local::plan(&mut plan, env, file.as_deref(), &warnings);
    ports::plan(&mut plan, env);
    ports::plan_api(&mut plan, &env.config);
    s3_gateway::plan(&mut plan, env);
    daemon::plan_role(&mut plan, env);
    nats::plan(&mut plan, env);
    permissions::plan(&mut plan);
    leaf::plan(&mut plan, env);
    streams::plan(&mut plan, env);
    patterns::plan(&mut plan, env);
    standby_streams::plan(&mut plan, env);
    collections::plan(&mut plan, env);
    buckets::plan(&mut plan, env);
    moves::plan(&mut plan, env);
    local::plan_folders(&mut plan, env);
    sizing::plan(&mut plan, env);
    relays::plan(&mut plan, env);
    peers::plan(&mut plan, env);

    let column = finding::column(plan.0.iter().map(|(item, _)| item));
    let running: Vec<_> = plan.0.into_iter().map(|(item, probe)| (item, probe(Arc::clone(env)))).collect();
    let shared = Arc::clone(env);
    let reported = tokio::spawn(async move {
        let (mut findings, stale, steps) =
            tokio::join!(peers::joined(&shared), stale_state::check(&shared), upgrade::check(&shared));
        findings.extend(stale);
        findings.extend(readers::check(&shared).await);
        if let Some(status) = shared.daemon().await {
            findings.extend(daemon::blocked_entries(status));
            findings.extend(daemon::problems(status));
        }
        findings.extend(steps);
        findings
    });
    let mut findings = Vec::new();
    let mut is_stdout_open = true;
    let mut report = |item, result: CheckResult| {
        let finding = Finding::new(item, if verbose || json { result } else { result.shortened() });
        if !json && is_stdout_open {
            is_stdout_open = print(&finding.line(column, output::colour())).is_ok();
        }
        findings.push(finding);
    };
    for (item, task) in running {
        let result = match tokio::time::timeout_at(deadline, task).await {
            Ok(joined) => joined.unwrap_or_else(CheckResult::crashed),
            Err(_) => CheckResult::fail(format!("timed out after {} s", TIMEOUT.as_secs()), "try again"),
        };
        report(item, result);
    }
    let reported = tokio::time::timeout_at(deadline, reported).await.ok().and_then(Result::ok);
    let unknown = || {
        let result = CheckResult::fail("failed to get the running daemon's status", "try again");
        vec![(Item::single("daemon", "daemon", ""), result)]
    };
    for (item, result) in reported.unwrap_or_else(unknown).into_iter().chain(local::slow_dns()) {
        report(item, result);
    }
    if is_stdout_open {
        // A closed standard output does not change the result.
        let _ = print_end(&findings, json);
    }
    env.close().await;
    if findings.iter().any(|finding| finding.result == Outcome::Fail) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// `rhio check --offline`: reports on the configuration alone. It opens no socket and does not read the key.
pub fn run_offline(loaded: Loaded, json: bool) -> ExitCode {
    let mut results = local::configuration(&loaded.config, loaded.file.as_deref(), &loaded.warnings);
    results.extend(collections::offline(&loaded.config));
    results.extend(peers::offline(&loaded.config));
    results.extend(readers::offline(&loaded.config));
    print_all(results, json);
    ExitCode::SUCCESS
}

/// Prints the errors of a configuration that does not load as the findings of `rhio check --json`. The exit status is 2.
pub fn print_invalid(error: &ConfigError) {
    let finding = |problem: &Problem| {
        let item = Item::single("configuration", "configuration", problem.place());
        (item, CheckResult::fail(problem.to_string(), "correct the configuration; rhio does not start with this error"))
    };
    print_all(error.problems().iter().map(finding).collect(), true);
}

fn print_all(results: Vec<(Item, CheckResult)>, json: bool) {
    let column = finding::column(results.iter().map(|(item, _)| item));
    let findings: Vec<_> = results.into_iter().map(|(item, result)| Finding::new(item, result)).collect();
    let lines =
        findings.iter().filter(|_| !json).try_for_each(|finding| print(&finding.line(column, output::colour())));
    // A closed standard output does not change the result.
    let _ = lines.and_then(|()| print_end(&findings, json));
}

/// Prints what follows the lines: their summary, or the JSON that replaces them.
fn print_end(findings: &[Finding], json: bool) -> io::Result<()> {
    if json {
        return print(&terminal::json(&serde_json::to_string_pretty(findings)?));
    }
    let checks = counted(findings.len() as u64, "check");
    let count = |outcome| findings.iter().filter(|finding| finding.result == outcome).count();
    let warnings = match count(Outcome::Warn) {
        0 => String::new(),
        n => format!(", {}", counted(n as u64, "warning")),
    };
    match count(Outcome::Fail) {
        0 => print(&format!("\n{checks}, none failed{warnings}")),
        n => print(&format!("\n{checks}, {n} failed{warnings}")),
    }
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}
