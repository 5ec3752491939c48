//! Runs a program once and measures its resource use.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use testkit::wan::Site;

use crate::usage::seconds;

/// Polling interval for the program's exit.
const POLL: Duration = Duration::from_millis(2);

/// A program's resource use.
#[derive(Clone, Copy, Debug)]
pub struct Took {
    /// Wall-clock time.
    pub time: Duration,
    /// CPU seconds.
    pub cpu: f64,
    /// Peak RSS in bytes, sampled every few milliseconds.
    pub peak: u64,
}

/// Where a program is, if it is installed.
pub fn find(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// Kills the child if the measurement is aborted.
struct Guard(Child);

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a program to its end, which must be a success.
pub async fn run(command: Command) -> anyhow::Result<Took> {
    run_at(None, command).await
}

/// Like `run`, at a site of an emulated internet.
pub async fn run_at(site: Option<&Site>, mut command: Command) -> anyhow::Result<Took> {
    let name = command.get_program().to_string_lossy().into_owned();
    let errors = tempfile::NamedTempFile::new().context("cannot create a temporary file")?;
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors.reopen()?);
    let begun = Instant::now();
    let spawned = match site {
        Some(site) => site.inside(|| command.spawn()),
        None => command.spawn(),
    };
    let mut child = Guard(spawned.with_context(|| format!("cannot start {name}"))?);
    let pid = child.0.id();
    let mut peak = 0;
    // A program that has ended keeps its times until it is waited for.
    while !has_ended(pid) {
        peak = memory(pid).unwrap_or(peak);
        tokio::time::sleep(POLL).await;
    }
    let (time, cpu) = (begun.elapsed(), seconds(pid));
    let status = child.0.wait()?;
    ensure!(status.success(), "{name} failed ({status}): {}", fs::read_to_string(errors.path())?.trim());
    Ok(Took { time, cpu, peak })
}

fn has_ended(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !matches!(stat.rsplit(") ").next().and_then(|rest| rest.chars().next()), Some(state) if state != 'Z' && state != 'X')
}

/// Peak RSS so far.
fn memory(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn time_cpu_and_memory_are_measured() {
        let mut command = Command::new("sh");
        command.args(["-c", "i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done; sleep 0.05"]);
        let took = run(command).await.expect("it ends well");
        assert!(took.time >= Duration::from_millis(50) && took.cpu > 0.0 && took.peak > 100_000, "{took:?}");
    }

    #[tokio::test]
    async fn a_failure_is_reported() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo no such bucket >&2; exit 3"]);
        let error = run(command).await.expect_err("it fails").to_string();
        assert!(error.contains("no such bucket"), "{error}");
    }
}
