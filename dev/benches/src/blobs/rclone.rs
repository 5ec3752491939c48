//! `rclone copy`, with default or tuned settings. It is configured only through the environment.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use testkit::wan::{Site, Wan};
use testkit::{S3_ACCESS_KEY, S3_SECRET_KEY};

use super::program::{self, Took};
use super::store::Store;
use crate::options::{Options, Side};
use crate::report::Report;

const MISSING: &str = "rclone is missing, so buckets are measured without a baseline: scripts/servers rclone";

/// More concurrency, larger parts, and a connection for each transfer. The checksums stay on, since rhio verifies too.
const TUNED: [&str; 7] = [
    "--transfers=16",
    "--checkers=16",
    "--s3-upload-concurrency=8",
    "--s3-chunk-size=16M",
    "--s3-no-check-bucket",
    "--disable-http2",
    "--fast-list",
];

/// One way to copy between two sites. Which is the fastest depends on the objects' size and on the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RcloneSettings {
    pub name: &'static str,
    is_tuned: bool,
    /// Whether rclone runs at the source and uploads to the other site, or at the destination and downloads.
    pushes: bool,
    flags: &'static [&'static str],
}

impl RcloneSettings {
    /// What [`Rclone::copy_at`] uses.
    pub const TUNED: Self = Self { name: "rclone, tuned", is_tuned: true, pushes: false, flags: &[] };
    pub const ALL: [Self; 4] = [
        Self { name: "rclone, defaults, push", is_tuned: false, pushes: true, flags: &[] },
        Self { name: "rclone, tuned, push", is_tuned: true, pushes: true, flags: &[] },
        Self { name: "rclone, defaults, pull", is_tuned: false, pushes: false, flags: &[] },
        Self { name: "rclone, tuned, pull", is_tuned: true, pushes: false, flags: &[] },
    ];
    /// For a link that drops. They pull, since rclone resumes a broken download and not a broken upload.
    pub const RETRYING: [Self; 2] = [
        Self { name: "rclone", flags: &["--retries=1000", "--low-level-retries=1000"], ..Self::TUNED },
        // A multipart upload buffers its part. A streamed PUT would time out with the download, and start again.
        Self {
            name: "rclone, short timeouts",
            flags: &[
                "--retries=1000",
                "--low-level-retries=1000",
                "--timeout=5s",
                "--contimeout=3s",
                "--s3-upload-cutoff=1M",
            ],
            ..Self::TUNED
        },
    ];
}

/// An installed rclone.
#[derive(Clone, Debug)]
pub struct Rclone {
    path: PathBuf,
    /// The time that its process takes to start. It is subtracted from every result, as a daemon's is not measured.
    startup: Duration,
}

impl Rclone {
    /// The one on PATH, where `make bench` adds the one that it installs. `None` if baselines are not wanted, or with a
    /// note if it is missing.
    pub async fn find(options: &Options, report: &mut Report) -> Option<Self> {
        if !options.wants_side(Side::Source) {
            return None;
        }
        let Some(path) = program::find("rclone") else {
            eprintln!("{MISSING}");
            report.note(MISSING.to_owned());
            return None;
        };
        let mut rclone = Self { path, startup: Duration::ZERO };
        let mut times = Vec::new();
        for _ in 0..3 {
            let mut command = rclone.command(false);
            command.arg("version");
            times.extend(program::run(command).await.map(|took| took.time));
        }
        rclone.startup = times.into_iter().min().unwrap_or_default();
        Some(rclone)
    }

    /// Copies all of a bucket of A into one of B, on loopback or between the first two sites of an emulated internet.
    /// Like rhio, it encrypts between the sites and not within one.
    pub async fn copy(
        &self,
        settings: RcloneSettings,
        wan: Option<&Wan>,
        a: (&Store, &str),
        b: (&Store, &str),
    ) -> anyhow::Result<Took> {
        let remotes = [("A", a.0), ("B", b.0)];
        let (near, far) = if settings.pushes { (0, 1) } else { (1, 0) };
        let mut command = self.command(settings.is_tuned);
        let (name, server) = remotes[near];
        set_remote(&mut command, name, &server.endpoint(), server.provider());
        let (name, server) = remotes[far];
        let mut endpoint = server.endpoint();
        if let Some((tls_endpoint, ca_file)) = server.tls_endpoint() {
            command.arg("--ca-cert").arg(ca_file);
            endpoint = tls_endpoint;
        }
        if let Some(wan) = wan {
            endpoint = endpoint.replace("127.0.0.1", &wan.site(far).address().to_string());
        }
        set_remote(&mut command, name, &endpoint, server.provider());
        command.args(settings.flags).arg("copy").arg(format!("A:{}", a.1)).arg(format!("B:{}", b.1));
        self.run(wan.map(|wan| wan.site(near)), command).await
    }

    /// Copies all of a bucket into another with the tuned settings, on loopback or at a site. The two servers are
    /// reached at these endpoints.
    pub async fn copy_at(
        &self,
        site: Option<&Site>,
        provider: &str,
        endpoints: [String; 2],
        from: &str,
        to: &str,
    ) -> anyhow::Result<Took> {
        let mut command = self.command(true);
        for (name, endpoint) in ["A", "B"].into_iter().zip(endpoints) {
            set_remote(&mut command, name, &endpoint, provider);
        }
        command.arg("copy").arg(format!("A:{from}")).arg(format!("B:{to}"));
        self.run(site, command).await
    }

    /// Copies a file into a bucket of A.
    pub async fn upload(&self, is_tuned: bool, file: &Path, a: (&Store, &str)) -> anyhow::Result<Took> {
        let mut command = self.command(is_tuned);
        set_remote(&mut command, "A", &a.0.endpoint(), a.0.provider());
        command.arg("copyto").arg(file).arg(format!("A:{}/file", a.1));
        self.run(None, command).await
    }

    async fn run(&self, site: Option<&Site>, command: Command) -> anyhow::Result<Took> {
        let took = program::run_at(site, command).await?;
        Ok(Took { time: took.time.saturating_sub(self.startup), ..took })
    }

    fn command(&self, is_tuned: bool) -> Command {
        let mut command = Command::new(&self.path);
        // No configuration file, and none of the caller's own settings.
        command.arg("--config=");
        for (name, _) in std::env::vars_os() {
            if ["AWS_", "RCLONE_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        testkit::remove_inherited_proxies(&mut command);
        if is_tuned {
            command.args(TUNED);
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
