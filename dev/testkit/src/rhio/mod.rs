//! A real rhio process under test.

mod builder;
mod config;
mod event;
mod http;
mod log;
mod open_api;

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use p2panda_core::SigningKey;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::eventually::Poll;
use crate::ports::PortLease;
use crate::process::{Ended, Process, cpu_time, memory, print_tail, tail};
use crate::wan::Site;

pub use builder::RhioBuilder;
pub use config::{Node, Publish, PublishBucket, RhioConfig, S3Section, Subscribe, SubscribeBucket};
pub use event::LogEvent;
pub use http::Answer;
use log::LogFile;
pub use log::LogLine;

/// Startup timeout.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// Timeout for a graceful shutdown. The contract allows 10 s.
const ENDED_WITHIN: Duration = Duration::from_secs(15);

/// The rhio to run: what `RHIO_BIN` names, else the one that cargo built beside this program.
pub fn find_rhio() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os("RHIO_BIN").filter(|value| !value.is_empty()).map(PathBuf::from) {
        ensure!(named.is_file(), "RHIO_BIN names {}, which is no file", named.display());
        return Ok(named);
    }
    built_rhio()
}

/// The rhio that cargo built beside this program.
pub fn built_rhio() -> anyhow::Result<PathBuf> {
    let this = std::env::current_exe().context("cannot tell where this program lies")?;
    // Programs lie in target/<profile>, and tests in its build/<package>/<hash>/out.
    let found = this.ancestors().skip(1).take(5).map(|folder| folder.join("rhio")).find(|path| path.is_file());
    found.with_context(|| format!("rhio is missing beside {}: `cargo build --bin rhio` builds it", this.display()))
}

/// A rhio with a key, a port and a folder of its own, which it keeps over restarts.
///
/// Its API is open without a token, unless the test sets `api.require_token` or calls
/// [`use_default_access`](Self::use_default_access).
///
/// When the test is over, [`finish`](Self::finish) or dropping it fails the test if the log holds a warning or an error
/// that the test did not [allow](Self::allow_event). A panic always fails it, and so does an exit that the test neither
/// caused nor [waited for](Self::wait_exit).
#[derive(Debug)]
pub struct Rhio {
    name: String,
    binary: PathBuf,
    /// Replaces `binary` while a fail point or a test setting is set. `RHIO_BIN` may name a release build, which has neither.
    debug_binary: Option<PathBuf>,
    folder: TempDir,
    key: SigningKey,
    port: PortLease,
    /// The contents of the next `config.yaml`.
    pub config: RhioConfig,
    /// When set, the `config.yaml` is this text and `config` is ignored.
    text: Option<String>,
    is_api_open: bool,
    env: BTreeMap<String, String>,
    arguments: Vec<String>,
    ready_log: String,
    site: Option<Site>,
    process: Option<Process>,
    unexpected_exits: Vec<ExitStatus>,
    log: LogFile,
    /// Where the log of the present start begins.
    started_at: u64,
    allowed: Vec<LogEvent<'static>>,
}

impl Rhio {
    /// Returns a builder. The name appears in failure messages.
    pub fn builder(name: &str) -> RhioBuilder {
        RhioBuilder::new(name)
    }

    /// Another rhio with this one's key, configuration, environment and allowed events, and its own port and folders.
    pub fn replica(&self, name: &str) -> RhioBuilder {
        RhioBuilder::copy_of(self, name)
    }

    /// Writes the configuration, starts the process and waits until its log says that it is ready.
    pub async fn start(&mut self) {
        self.try_start().await.unwrap_or_else(|e| panic!("{e:#}"));
    }

    /// Fallible variant: returns the error instead of panicking.
    pub async fn try_start(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        let mut poll = Poll::new(READY_WITHIN);
        while !self.has_text(&self.ready_log) {
            if let Some(status) = self.take_exit() {
                bail!("rhio {} ended at its start ({status}):\n{}", self.name, tail(&self.log.path, 20));
            }
            if poll.is_over() {
                self.kill();
                bail!("rhio {} never logged {:?}:\n{}", self.name, self.ready_log, tail(&self.log.path, 20));
            }
            poll.pause().await;
        }
        Ok(())
    }

    /// Writes the configuration and starts the process, without waiting for anything.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        assert!(!self.is_running(), "rhio {} runs already", self.name);
        self.reap();
        self.write_config();
        let mut command = self.command();
        command.args(&self.arguments);
        self.started_at = self.log.end();
        let site = self.site.as_ref();
        site.map_or(Ok(()), |site| site.open_door(self.config.http_bind_port))?;
        let process = Process::spawn_at(site, command, &self.log.path, &self.folder)
            .with_context(|| format!("cannot start {}", self.program().display()))?;
        self.process = Some(process);
        Ok(())
    }

    fn program(&self) -> &Path {
        let needs_debug_build = self.env.keys().any(|name| name == "RHIO_FAILPOINTS" || name.starts_with("RHIO_TEST_"));
        self.debug_binary.as_ref().filter(|_| needs_debug_build).unwrap_or(&self.binary)
    }

    /// The program, in a mount namespace if it has [files of its own](Self::set_etc_file).
    fn launcher(&self) -> Command {
        if !self.folder.path().join("etc").exists() {
            return Command::new(self.program());
        }
        let script = r#"for file in etc/*; do mount --bind "$file" "/$file" || exit; done; exec "$0" "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(self.program());
        command
    }

    /// Replaces a file in `/etc`, such as `hosts`, for this rhio alone and from its next start on. Needs root.
    pub fn set_etc_file(&self, name: &str, text: &str) {
        let folder = self.folder.path().join("etc");
        let written = fs::create_dir_all(&folder).and_then(|()| fs::write(folder.join(name), text));
        written.unwrap_or_else(|e| panic!("cannot write {name}: {e}"));
    }

    fn command(&self) -> Command {
        let mut command = self.launcher();
        command.arg("--config").arg(self.config_path()).current_dir(self.folder.path());
        // These variables are configuration or S3 credentials, and must not be inherited from the test run.
        let is_ours = |name: &str| name.starts_with("RHIO_") || name.starts_with("AWS_");
        for (variable, _) in std::env::vars_os().filter(|(name, _)| is_ours(&name.to_string_lossy())) {
            command.env_remove(variable);
        }
        command.env("HOME", self.folder.path()).env("AWS_EC2_METADATA_DISABLED", "true");
        // Lowers the multipart threshold, so that tests need no huge objects. A release build ignores it.
        command.env("RHIO_TEST_LARGEST_PUT", (8 << 20).to_string());
        if self.is_api_open && self.text.as_deref().is_some_and(|text| !open_api::is_stated(text)) {
            command.env(open_api::VARIABLE, "false");
        }
        command.envs(&self.env);
        crate::process::remove_inherited_proxies(&mut command);
        command
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) {
        self.reap();
        let status = self.process.take().map(|mut process| process.kill());
        self.unexpected_exits.extend(status.filter(|status| status.signal() != Some(Signal::KILL.as_raw())));
    }

    /// The exit status, if it has ended by itself. The caller then answers for that exit.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut().and_then(Process::ended)?;
        self.process = None;
        Some(status)
    }

    /// Records the exit of a process that has ended while the test believed it to run.
    fn reap(&mut self) {
        let status = self.take_exit();
        self.unexpected_exits.extend(status);
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn terminate(&mut self) -> Ended {
        self.reap();
        self.assert_no_unexpected_exit();
        let process = self.process.as_mut().expect("a running rhio");
        let ended = process.terminate(ENDED_WITHIN).await;
        let ended = ended.unwrap_or_else(|| panic!("rhio {} did not end within {ENDED_WITHIN:?}", self.name));
        self.process = None;
        // The signal ends a process that has not installed its handler yet.
        if !ended.status.success() && ended.signal() != Some(Signal::TERM.as_raw()) {
            self.unexpected_exits.push(ended.status);
        }
        ended
    }

    /// Waits until it ends by itself; `None` when it still runs after the deadline.
    pub async fn wait_exit(&mut self, deadline: Duration) -> Option<ExitStatus> {
        let status = self.process.as_mut().expect("a running rhio").wait(deadline).await?;
        self.process = None;
        Some(status)
    }

    /// Starts it again, after a graceful stop if it runs.
    pub async fn restart(&mut self) {
        if self.is_running() {
            self.terminate().await;
        }
        self.start().await;
    }

    /// Whether its process exists, paused or not.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.ended().is_none())
    }

    /// Freezes it.
    pub fn pause(&mut self) {
        self.process.as_mut().expect("a running rhio").signal(Signal::STOP);
    }

    /// Resumes it after [`pause`](Self::pause).
    pub fn resume(&mut self) {
        self.process.as_mut().expect("a running rhio").signal(Signal::CONT);
    }

    /// Changes the configuration and writes the file, which a running rhio may notice by itself.
    pub fn rewrite_config(&mut self, change: impl FnOnce(&mut RhioConfig)) {
        change(&mut self.config);
        self.write_config();
    }

    /// Sends SIGHUP.
    pub fn reload(&mut self) {
        self.process.as_mut().expect("a running rhio").signal(Signal::HUP);
    }

    /// Sets an environment variable from the next start on.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env.insert(name.into(), value.into());
    }

    /// Removes an environment variable from the next start on.
    pub fn remove_env(&mut self, name: &str) {
        self.env.remove(name);
    }

    /// Leaves `api.require_token` to rhio's default.
    pub fn use_default_access(&mut self) {
        self.is_api_open = false;
        self.write_config();
    }

    /// Writes `config.yaml` atomically.
    fn write_config(&self) {
        let key_file = self.key_path().to_string_lossy().into_owned();
        let text = match &self.text {
            Some(text) => text.clone(),
            None if self.is_api_open => open_api::add_to(&self.config.render(&key_file)),
            None => self.config.render(&key_file),
        };
        let (path, beside) = (self.config_path(), self.folder.path().join("config.yaml.new"));
        fs::write(&beside, text)
            .and_then(|()| fs::rename(&beside, &path))
            .unwrap_or_else(|e| panic!("cannot write {}: {e}", path.display()));
    }

    /// Replaces the whole configuration file by a text of the caller's, now and at every later start.
    pub fn write_config_text(&mut self, text: &str) {
        self.text = Some(text.into());
        self.write_config();
    }

    /// The name it was given.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its private key.
    pub fn signing_key(&self) -> &SigningKey {
        &self.key
    }

    /// Its public key, 64 hex digits.
    pub fn public_key(&self) -> String {
        self.key.verifying_key().to_hex()
    }

    /// Its UDP port.
    pub fn port(&self) -> u16 {
        self.port.port()
    }

    /// `127.0.0.1:<UDP port>`, or the address of its site.
    pub fn endpoint(&self) -> String {
        format!("{}:{}", self.site.as_ref().map_or(Ipv4Addr::LOCALHOST, Site::address), self.port())
    }

    /// `http://127.0.0.1:<HTTP port>`.
    pub fn http_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.config.http_bind_port)
    }

    /// Sends an HTTP GET. `None` without a response.
    pub async fn try_get(&self, path: &str) -> Option<Answer> {
        http::send("GET", &format!("{}{path}", self.http_url()), None, "").await
    }

    /// Sends an HTTP GET. Panics without a response.
    pub async fn get(&self, path: &str) -> Answer {
        self.try_get(path).await.unwrap_or_else(|| panic!("rhio {} does not answer to {path}", self.name))
    }

    /// Sends any HTTP request, with a bearer token if there is one. Panics without a response.
    pub async fn request(&self, method: &str, path: &str, token: Option<&str>, body: &str) -> Answer {
        let answer = http::send(method, &format!("{}{path}", self.http_url()), token, body).await;
        answer.unwrap_or_else(|| panic!("rhio {} does not answer {method} {path}", self.name))
    }

    /// Runs a `rhio` command with this node's configuration, at its site.
    pub async fn cli(&self, arguments: &[&str]) -> Output {
        let mut command = self.command();
        command.args(arguments);
        let site = self.site.clone();
        let run = move || match site {
            Some(site) => site.inside(|| command.output()),
            None => command.output(),
        };
        let output = tokio::task::spawn_blocking(run).await;
        output.expect("no panic").unwrap_or_else(|e| panic!("cannot run {}: {e}", self.program().display()))
    }

    /// Like `cli`, for a command that must succeed. Returns its standard output.
    pub async fn cli_ok(&self, arguments: &[&str]) -> String {
        let output = self.cli(arguments).await;
        assert!(output.status.success(), "rhio {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    /// An entry of `nodes` that names this one.
    pub fn as_node(&self) -> Node {
        Node { public_key: self.public_key(), endpoints: vec![self.endpoint()] }
    }

    /// Its folder: configuration, key, log, and its working directory.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Its `config.yaml`.
    pub fn config_path(&self) -> PathBuf {
        self.folder.path().join("config.yaml")
    }

    /// Its private key file.
    pub fn key_path(&self) -> PathBuf {
        self.folder.path().join("private-key.txt")
    }

    /// Its log file, which is appended to across restarts.
    pub fn log_path(&self) -> &Path {
        &self.log.path
    }

    /// The process id. Panics when it is down.
    pub fn process_id(&self) -> u32 {
        self.process.as_ref().expect("a running rhio").id()
    }

    /// Peak RSS since its start, in bytes.
    pub fn rss_peak_bytes(&self) -> u64 {
        memory(self.process_id(), "VmHWM")
    }

    /// Current RSS in bytes.
    pub fn rss_bytes(&self) -> u64 {
        memory(self.process_id(), "VmRSS")
    }

    /// CPU time that it has used since its start.
    pub fn cpu_time(&self) -> Duration {
        cpu_time(self.process_id())
    }

    /// The end of its log as text.
    pub fn log_tail(&self, lines: usize) -> String {
        tail(&self.log.path, lines)
    }

    /// Every line of its log, over all starts.
    pub fn logs(&self) -> Vec<LogLine> {
        self.log.lines_from(0)
    }

    /// The lines of its log since the last start.
    pub fn logs_since_start(&self) -> Vec<LogLine> {
        self.log.lines_from(self.started_at)
    }

    /// The end of the log as it is now, for [`wait_for_event_after`](Self::wait_for_event_after).
    pub fn log_mark(&self) -> u64 {
        self.log.end()
    }

    /// Whether this event was logged since the last start.
    pub fn has_event<'a>(&self, event: impl Into<LogEvent<'a>>) -> bool {
        let event = event.into();
        self.log.lines_from(self.started_at).iter().any(|line| event.matches(line))
    }

    /// Waits for this event since the last start.
    pub async fn wait_for_event<'a>(&self, event: impl Into<LogEvent<'a>>, deadline: Duration) -> LogLine {
        self.wait_for_event_after(self.started_at, event, deadline).await
    }

    /// Waits for this event after a [`log_mark`](Self::log_mark).
    pub async fn wait_for_event_after<'a>(
        &self,
        mark: u64,
        event: impl Into<LogEvent<'a>>,
        deadline: Duration,
    ) -> LogLine {
        let event: LogEvent<'a> = event.into();
        let what = format!("{event:?} in the log of rhio {}", self.name);
        crate::eventually!(deadline, what, self.log.lines_from(mark).into_iter().find(|line| event.matches(line)))
    }

    /// This warning or error is expected.
    pub fn allow_event(&mut self, event: impl Into<LogEvent<'static>>) {
        self.allowed.push(event.into());
    }

    /// These warnings and errors are expected.
    pub fn allow_events(&mut self, events: impl IntoIterator<Item = impl Into<LogEvent<'static>>>) {
        self.allowed.extend(events.into_iter().map(Into::<LogEvent<'static>>::into));
    }

    /// Whether a line since the last start contains this text. Prefer [`has_event`](Self::has_event).
    pub fn has_text(&self, text: &str) -> bool {
        self.has_event(LogEvent::containing(text))
    }

    /// Waits for a line since the last start that contains this text. Prefer [`wait_for_event`](Self::wait_for_event).
    pub async fn wait_for_text(&self, text: &str, deadline: Duration) -> LogLine {
        self.wait_for_text_after(self.started_at, text, deadline).await
    }

    /// Waits for a line after a [`log_mark`](Self::log_mark) that contains this text.
    pub async fn wait_for_text_after(&self, mark: u64, text: &str, deadline: Duration) -> LogLine {
        self.wait_for_event_after(mark, LogEvent::containing(text), deadline).await
    }

    /// Warnings and errors that contain this text are expected. Prefer [`allow_event`](Self::allow_event).
    pub fn allow_text(&mut self, text: &'static str) {
        self.allow_event(LogEvent::containing(text));
    }

    /// The panics, and the warnings and errors that were not allowed.
    pub fn loud_lines(&self) -> Vec<LogLine> {
        let allowed = |line: &LogLine| self.allowed.iter().any(|event| event.matches(line));
        self.logs().into_iter().filter(|line| line.is_panic() || line.is_loud() && !allowed(line)).collect()
    }

    /// Stops it gracefully. Fails the test unless it exits with 0 within 10 s and logged nothing unexpected.
    pub async fn finish(mut self) {
        if self.is_running() {
            let ended = self.terminate().await;
            assert_eq!(ended.code(), Some(0), "rhio {} ended with {}", self.name, ended.status);
            let allowed = Duration::from_secs(10);
            assert!(ended.took <= allowed, "rhio {} took {:?} to end", self.name, ended.took);
        }
        // `Drop` checks the log and earlier exits.
    }

    fn assert_no_unexpected_exit(&self) {
        if let Some(status) = self.unexpected_exits.first() {
            panic!("rhio {} exited unexpectedly ({status}):\n{}", self.name, self.log_tail(20));
        }
    }

    fn assert_quiet(&self) {
        let loud: Vec<_> = self.loud_lines().into_iter().map(|line| line.raw).collect();
        assert!(
            loud.is_empty(),
            "rhio {} logged {} warnings or errors that the test does not allow:\n{}",
            self.name,
            loud.len(),
            loud[..loud.len().min(20)].join("\n")
        );
    }
}

impl Drop for Rhio {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            print_tail(&format!("rhio {}", self.name), &self.log.path);
        } else {
            self.assert_quiet();
            self.assert_no_unexpected_exit();
        }
    }
}
