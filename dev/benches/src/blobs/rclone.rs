//! `rclone copy`, with default or tuned settings. It is configured only through the environment.

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::wan::Site;
use testkit::{S3_ACCESS_KEY, S3_SECRET_KEY};

use super::program::{self, Took};
use super::store::Store;
use crate::report::blobs::Who;

/// The note for a missing rclone.
pub const MISSING: &str = "rclone is missing, so buckets are measured without a baseline: scripts/servers rclone";

/// Tuning for nearby servers: more concurrency, larger parts, and no redundant checks.
const TUNED: [&str; 8] = [
    "--transfers=16",
    "--checkers=16",
    "--s3-upload-concurrency=8",
    "--s3-chunk-size=16M",
    "--s3-no-head",
    "--s3-no-check-bucket",
    "--s3-disable-checksum",
    "--fast-list",
];

/// An installed rclone.
#[derive(Clone, Debug)]
pub struct Rclone(PathBuf);

impl Rclone {
    /// The one on PATH, where `make bench` adds the one that it installs.
    pub fn find() -> Option<Self> {
        program::find("rclone").map(Self)
    }

    /// Copies all of a bucket of A into one of B.
    pub async fn copy(&self, who: Who, a: (&Store, &str), b: (&Store, &str)) -> anyhow::Result<Took> {
        let mut command = self.command(who, &[("A", a.0), ("B", b.0)]);
        if let Some(endpoint) = b.0.tls_endpoint().filter(|_| who == Who::Tls) {
            set_remote(&mut command, "B", &endpoint, b.0.provider());
            command.arg("--no-check-certificate");
        }
        command.arg("copy").arg(format!("A:{}", a.1)).arg(format!("B:{}", b.1));
        program::run(command).await
    }

    /// Copies all of a bucket into another at a site, where the two servers are reached at these endpoints.
    pub async fn copy_at(
        &self,
        site: &Site,
        provider: &str,
        endpoints: [String; 2],
        from: &str,
        to: &str,
    ) -> anyhow::Result<Took> {
        let mut command = self.command(Who::Tuned, &[]);
        for (name, endpoint) in ["A", "B"].into_iter().zip(endpoints) {
            set_remote(&mut command, name, &endpoint, provider);
        }
        command.arg("copy").arg(format!("A:{from}")).arg(format!("B:{to}"));
        program::run_at(Some(site), command).await
    }

    /// Copies a file into a bucket of A.
    pub async fn upload(&self, who: Who, file: &Path, a: (&Store, &str)) -> anyhow::Result<Took> {
        let mut command = self.command(who, &[("A", a.0)]);
        command.arg("copyto").arg(file).arg(format!("A:{}/file", a.1));
        program::run(command).await
    }

    fn command(&self, who: Who, remotes: &[(&str, &Store)]) -> Command {
        let mut command = Command::new(&self.0);
        // No configuration file, and none of the caller's own settings.
        command.arg("--config=");
        for (name, _) in std::env::vars_os() {
            if ["AWS_", "RCLONE_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        if matches!(who, Who::Tuned | Who::Tls) {
            command.args(TUNED);
        }
        for (name, server) in remotes {
            set_remote(&mut command, name, &server.endpoint(), server.provider());
        }
        command
    }
}

fn set_remote(command: &mut Command, name: &str, endpoint: &str, provider: &str) {
    for (field, value) in [
        ("TYPE", "s3"),
        ("PROVIDER", provider),
        ("ENDPOINT", endpoint),
        ("REGION", "eu-central-1"),
        ("ACCESS_KEY_ID", S3_ACCESS_KEY),
        ("SECRET_ACCESS_KEY", S3_SECRET_KEY),
    ] {
        command.env(format!("RCLONE_CONFIG_{name}_{field}"), value);
    }
}
