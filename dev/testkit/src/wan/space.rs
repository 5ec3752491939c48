//! A network namespace.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use rustix::fd::AsFd;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// A namespace that lives as long as this handle or any process in it.
#[derive(Debug)]
pub(super) struct Space(File);

impl Space {
    /// A new one, with nothing in it but a loopback interface that is down.
    pub(super) fn new() -> anyhow::Result<Self> {
        let mut child = Command::new("unshare")
            .args(["--net", "sh", "-c", "echo there; read -r _"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot run unshare")?;
        let mut word = String::new();
        if let Some(out) = child.stdout.take() {
            BufReader::new(out).read_line(&mut word)?;
        }
        let opened = File::open(format!("/proc/{}/ns/net", child.id()));
        drop(child.stdin.take());
        let ended = child.wait_with_output()?;
        ensure!(word == "there\n", "{}", String::from_utf8_lossy(&ended.stderr).trim());
        Ok(Self(opened.context("cannot open the namespace")?))
    }

    /// Moves the calling thread into the namespace permanently.
    pub(super) fn enter(&self) -> std::io::Result<()> {
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(())
    }

    /// Runs a closure in the namespace. Its sockets and child processes stay there.
    pub(super) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
        let there = || self.enter().map(|()| work());
        std::thread::scope(|scope| match scope.spawn(there).join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    }

    /// Runs `ip` in the namespace, with space-separated arguments.
    pub(super) fn ip(&self, arguments: &str) -> anyhow::Result<()> {
        let run = || Command::new("ip").args(arguments.split(' ')).output();
        let done = self.inside(run)?.context("cannot run ip, of iproute2")?;
        ensure!(done.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&done.stderr).trim());
        Ok(())
    }
}
