//! The commands that run as jobs: `promote`, `demote`, `verify`, `restore` and `resync --prune`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use rhio_api::model::{Job, JobProgress, JobState, Outcome};
use rhio_api::operations::Verb;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::NodeClient;
use super::output::{CommandResult, print, print_json};
use super::progress::Progress;
use super::render::numbers::count;
use crate::server::request::Request;
use crate::status::collection_status::is_delta_stream;
use crate::terminal;

/// How long each request waits for the job's end.
const WAIT_SECONDS: u64 = 1;
/// Polls that may fail in a row.
const MAX_RETRIES: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request with the JSON object `options`, which includes the name.
pub fn request(verb: Verb, mut options: Value) -> Request {
    if let Some(options) = options.as_object_mut() {
        options.insert("wait".to_owned(), WAIT_SECONDS.into());
    }
    Request::json(verb, &options)
}

pub fn verify_request(name: &str, deep: bool) -> Request {
    request(Verb::Verify, json!({ "name": name, "deep": deep }))
}

/// Starts a job, shows its progress on standard error, and prints its result.
pub async fn run(node: NodeClient, request: Request, json: bool) -> CommandResult {
    let job = complete(&node, &request).await?;
    if json {
        print_json(&job);
    }
    report(&job, json);
    Ok(exit_code(&[job]))
}

/// `rhio verify --all`: one job for each pattern, which covers what it leaves out, and for each other subscription.
pub async fn verify_all(node: NodeClient, deep: bool, json: bool) -> CommandResult {
    let status = node.status().await?;
    if status.is_truncated {
        return Err("the list of subscriptions is too long for NATS; use --url".to_owned());
    }
    let patterns = status.patterns.iter().filter(|pattern| pattern.node.is_some()).map(|pattern| &pattern.name);
    let entries = status.subscriptions.iter().filter(|entry| entry.pattern.is_none());
    let entries = entries.filter(|entry| !entry.stream.as_deref().is_some_and(is_delta_stream));
    let names: BTreeSet<&String> = patterns.chain(entries.map(|entry| &entry.id)).collect();
    if names.is_empty() {
        return Err("this node has no subscription; run the command at the subscriber".to_owned());
    }
    let mut jobs = Vec::new();
    for name in names {
        let job = complete(&node, &verify_request(name, deep)).await;
        let job = job.unwrap_or_else(|reason| refused(name, &reason));
        report(&job, json);
        jobs.push(job);
    }
    if json {
        print_json(&jobs);
    }
    Ok(exit_code(&jobs))
}

fn refused(name: &str, reason: &str) -> Job {
    let error = terminal::line(&format!("{name}: {reason}"));
    Job { state: JobState::Failed, message: format!("error: {error}"), errors: vec![error], ..Job::default() }
}

fn exit_code(jobs: &[Job]) -> ExitCode {
    if jobs.iter().all(|job| job.state == JobState::Succeeded) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints a job's errors, and without `json` its results.
fn report(job: &Job, json: bool) {
    // The last lines are the errors, which go to standard error.
    let last = job.message.lines().rev().take(job.errors.len());
    let errors: Vec<_> = last.map_while(|line| line.strip_prefix("error: ")).collect();
    if !json {
        let results = job.message.lines().count() - errors.len();
        job.message.lines().take(results).for_each(|line| print(&terminal::line(line)));
    }
    errors.iter().rev().for_each(|error| terminal::report("error", error));
}

async fn complete(node: &NodeClient, request: &Request) -> Result<Job, String> {
    let mut job = send(node, request).await?;
    let mut progress = Progress::new();
    while job.state == JobState::Running {
        if !job.progress.phase.is_empty() {
            progress.show(describe(&job.progress));
        }
        job = poll(node, &job.id).await?;
    }
    Ok(job)
}

async fn poll(node: &NodeClient, id: &str) -> Result<Job, String> {
    let request = request(Verb::Job, json!({ "name": id }));
    for _ in 0..MAX_RETRIES {
        match send(node, &request).await {
            Ok(job) => return Ok(job),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
    send(node, &request).await.map_err(|reason| format!("the outcome of job {id} is unknown: {reason}"))
}

async fn send(node: &NodeClient, request: &Request) -> Result<Job, String> {
    match Box::pin(node.command(request)).await? {
        Outcome::Job(job) => Ok(*job),
        _ => Err(format!("the node's response to `rhio {}` is no job", request.verb.name())),
    }
}

fn describe(JobProgress { phase, done, total }: &JobProgress) -> String {
    match (*done, *total) {
        (0, None) => phase.clone(),
        (done, None) => format!("{phase} ({})", count(done)),
        (done, Some(total)) => format!("{phase} ({} of {})", count(done), count(total)),
    }
}
