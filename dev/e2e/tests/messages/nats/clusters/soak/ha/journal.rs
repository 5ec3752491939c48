//! Prints the faults, and keeps the evidence when the soak fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use common::ha::Site;
use jiff::Timestamp;

const RECENT_FAULTS: usize = 20;

/// Must be dropped before the sites, which delete their logs.
pub struct Journal {
    seed: u64,
    started: Instant,
    faults: Vec<String>,
    /// The name and the log file of each process.
    logs: Vec<(String, PathBuf)>,
}

impl Journal {
    pub fn new(seed: u64, sites: &mut [Site; 2]) -> Self {
        let mut logs = Vec::new();
        for Site { replicas, cluster } in sites {
            logs.extend(replicas.iter().map(|rhio| (format!("rhio-{}", rhio.name()), rhio.log_path().to_owned())));
            for index in 0..cluster.servers() {
                let name = format!("nats-{}{index}", cluster.rhio.name());
                logs.push((name, cluster.server(index).log_path()));
            }
        }
        Self { seed, started: Instant::now(), faults: Vec::new(), logs }
    }

    pub fn record(&mut self, fault: &str) {
        let time = Timestamp::now().strftime("%H:%M:%S%.3f");
        let elapsed = self.started.elapsed().as_secs_f64();
        let line = format!("{time}Z {elapsed:6.1} s  {fault}");
        println!("{line}");
        self.faults.push(line);
    }

    fn save(&self) -> std::io::Result<PathBuf> {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("soak-{}", self.seed));
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("faults.log"), self.faults.join("\n"))?;
        for (name, path) in &self.logs {
            fs::copy(path, folder.join(format!("{name}.log")))?;
        }
        Ok(folder)
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let recent = &self.faults[self.faults.len().saturating_sub(RECENT_FAULTS)..];
        eprintln!("RHIO_CRASH_SEED={} failed after these faults:\n{}", self.seed, recent.join("\n"));
        match self.save() {
            Ok(folder) => eprintln!("the full logs are in {}", folder.display()),
            Err(error) => eprintln!("failed to save the logs: {error}"),
        }
    }
}
