//! Real S3 servers of one's own beside SeaweedFS: MinIO, and versitygw, which keeps objects as files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tempfile::TempDir;

use crate::eventually::Poll;
use crate::ports::PortLease;
use crate::process::{Process, find, print_tail, tail};
use crate::weed::{ACCESS_KEY, Bucket, REGION, SECRET_KEY, list_buckets};

/// How long one may take to answer.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// A server on 127.0.0.1 with its data in a temporary folder. It takes the same credentials as
/// [`WeedServer`](crate::WeedServer), and only the region that rhio names by default. It is killed when dropped.
#[derive(Debug)]
pub struct ObjectServer {
    name: &'static str,
    folder: TempDir,
    port: PortLease,
    // Ends with this.
    process: Process,
}

impl ObjectServer {
    /// Starts a MinIO, which can encrypt objects with a key of its own.
    pub async fn minio() -> Self {
        let console = PortLease::take();
        let command = |binary: &Path, folder: &Path, address: String| {
            let mut command = Command::new(binary);
            command
                .env("HOME", folder)
                .env("MINIO_ROOT_USER", ACCESS_KEY)
                .env("MINIO_ROOT_PASSWORD", SECRET_KEY)
                .env("MINIO_REGION", REGION)
                .env("MINIO_KMS_SECRET_KEY", format!("rhio-test:{}=", "A".repeat(43)))
                .env("MINIO_UPDATE", "off")
                .env("MINIO_BROWSER", "off")
                .env("MINIO_CI_CD", "1")
                .args(["server", "--quiet", "--anonymous", "--address", &address])
                .arg("--console-address")
                .arg(format!("127.0.0.1:{}", console.port()))
                .arg(folder.join("data"));
            command
        };
        Self::start("minio", "RHIO_TEST_MINIO", "`make test-all` installs it", command).await
    }

    /// Starts a versitygw. `options` are further ones of its posix backend, such as `--data-integrity-etag`.
    pub async fn versity(options: &[&str]) -> Self {
        Self::versity_in(None, false, options, &[]).await
    }

    /// One whose buckets can keep versions. It needs a file system with extended attributes: with a folder beside the data
    /// for what they hold, it never shows again what was deleted once.
    pub async fn versity_with_versions() -> Self {
        Self::versity_in(None, true, &[], &[]).await
    }

    /// One that keeps its data in this folder.
    pub async fn versity_at(data: &Path) -> Self {
        Self::versity_in(Some(data), false, &[], &[]).await
    }

    /// One that tells of changes under a subject of a NATS server at this address.
    pub async fn versity_telling(nats: &str, subject: &str) -> Self {
        Self::versity_in(None, false, &[], &["--event-nats-url", nats, "--event-nats-topic", subject]).await
    }

    async fn versity_in(data: Option<&Path>, versions: bool, options: &[&str], global: &[&str]) -> Self {
        let command = |binary: &Path, folder: &Path, address: String| {
            for name in ["data", "sidecar", "versions"] {
                fs::create_dir(folder.join(name)).expect("a folder can be made");
            }
            let mut command = Command::new(binary);
            command
                .args(["--access", ACCESS_KEY, "--secret", SECRET_KEY, "--region", REGION, "--quiet"])
                .args(["--port", &address])
                .args(global)
                .arg("posix")
                .args(options);
            // Not every file system that tests run on has extended attributes.
            let (option, place) = if versions { ("--versioning-dir", "versions") } else { ("--sidecar", "sidecar") };
            command.arg(option).arg(folder.join(place));
            command.arg(data.map_or_else(|| folder.join("data"), Path::to_path_buf));
            command
        };
        Self::start("versitygw", "RHIO_TEST_VERSITYGW", "`make servers` builds it", command).await
    }

    async fn start(
        name: &'static str,
        variable: &str,
        source: &str,
        command: impl FnOnce(&Path, &Path, String) -> Command,
    ) -> Self {
        Self::try_start(name, variable, source, command).await.unwrap_or_else(|e| panic!("{e:#}"))
    }

    async fn try_start(
        name: &'static str,
        variable: &str,
        source: &str,
        command: impl FnOnce(&Path, &Path, String) -> Command,
    ) -> anyhow::Result<Self> {
        let folder = TempDir::with_prefix(format!("rhio-{name}-")).context("cannot create a temporary folder")?;
        let port = PortLease::take();
        let mut command = command(&find(name, variable, source)?, folder.path(), format!("127.0.0.1:{}", port.port()));
        command.current_dir(folder.path());
        let log = folder.path().join("log");
        let process = Process::spawn(command, &log, &folder).with_context(|| format!("cannot start {name}"))?;
        let mut server = Self { name, folder, port, process };
        let endpoint = server.endpoint();
        let mut poll = Poll::new(READY_WITHIN);
        while let Err(reason) = list_buckets(&endpoint).await {
            if let Some(status) = server.process.ended() {
                bail!("{name} ended at its start ({status}):\n{}", tail(&log, 20));
            }
            ensure!(!poll.is_over(), "{name} is not ready at {endpoint} ({reason}):\n{}", tail(&log, 20));
            poll.pause().await;
        }
        Ok(server)
    }

    /// `http://127.0.0.1:<port>`: what `s3.endpoint` says. Buckets are folders of it (path style).
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port.port())
    }

    /// Whether this is a MinIO from before September 2025, which accepts a PUT with `If-Match` on a missing key.
    pub fn ignores_if_match_on_missing_key(&self) -> bool {
        let version = Command::new(format!("/proc/{}/exe", self.process_id())).arg("--version").output();
        let version = version.expect("the server prints its version").stdout;
        let release = String::from_utf8_lossy(&version).split_once("RELEASE.").map(|(_, date)| date.to_owned());
        self.name == "minio" && release.is_some_and(|date| date.as_str() < "2025-09")
    }

    /// The process id.
    pub fn process_id(&self) -> u32 {
        self.process.id()
    }

    /// Creates a bucket and yields a client for it.
    pub async fn create_bucket(&self, name: &str) -> Bucket {
        let bucket = Bucket::new(&self.endpoint(), name);
        bucket.create().await;
        bucket
    }
}

impl Drop for ObjectServer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_tail(self.name, &self.folder.path().join("log"));
        }
    }
}
