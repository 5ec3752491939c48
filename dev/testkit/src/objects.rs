//! Real S3 servers besides SeaweedFS: MinIO, Garage, versitygw and rclone, and nginx as a reverse proxy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::eventually::Poll;
use crate::ports::PortLease;
use crate::process::{Process, find, print_tail};
use crate::weed::{ACCESS_KEY, Bucket, REGION, SECRET_KEY, list_buckets};

/// Startup timeout.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// How the servers of the extra tests are installed.
const EXTRA: &str = "`make test-all` installs it";

/// A server on 127.0.0.1 with its data in a temporary folder. It takes the same credentials as
/// [`WeedServer`](crate::WeedServer), and only the region that rhio names by default. It is killed when dropped.
#[derive(Debug)]
pub struct ObjectServer {
    name: &'static str,
    binary: PathBuf,
    folder: TempDir,
    port: PortLease,
    // Killed on drop.
    process: Process,
}

impl ObjectServer {
    /// Starts a MinIO, which can encrypt objects with a key of its own.
    pub async fn minio() -> Self {
        Self::minio_with(&[]).await
    }

    /// Starts a MinIO with a notification target for this NATS address and subject. A bucket uses it once it is named in
    /// [`enable_notifications`](Self::enable_notifications).
    pub async fn minio_notifying(nats: &str, subject: &str) -> Self {
        Self::minio_with(&[
            ("MINIO_NOTIFY_NATS_ENABLE_RHIO", "on"),
            ("MINIO_NOTIFY_NATS_ADDRESS_RHIO", nats),
            ("MINIO_NOTIFY_NATS_SUBJECT_RHIO", subject),
        ])
        .await
    }

    /// Has such a MinIO report the writes, deletes and reads of a bucket.
    pub async fn enable_notifications(bucket: &Bucket) {
        let events = ["Created", "Removed", "Accessed"].map(|kind| format!("<Event>s3:Object{kind}:*</Event>"));
        let rule = format!("{}<Queue>arn:minio:sqs:{REGION}:RHIO:nats</Queue>", events.concat());
        let rule = format!("<QueueConfiguration>{rule}</QueueConfiguration>");
        let document = format!("<NotificationConfiguration>{rule}</NotificationConfiguration>");
        // Just after its start, MinIO can reject the ARN as unknown.
        crate::eventually!(Duration::from_secs(30), "MinIO to accept its notification target", {
            let response = bucket.set_request(None, "notification", &document).send().await;
            response.and_then(reqwest::Response::error_for_status).map(drop).map_err(|error| error.to_string())
        });
    }

    async fn minio_with(environment: &[(&str, &str)]) -> Self {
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
                .envs(environment.iter().copied())
                .args(["server", "--quiet", "--anonymous", "--address", &address])
                .arg("--console-address")
                .arg(format!("127.0.0.1:{}", console.port()))
                .arg(folder.join("data"));
            command
        };
        Self::spawn("minio", "RHIO_TEST_MINIO", EXTRA, command).ready().await
    }

    /// Starts a versitygw. `options` are further ones of its posix backend, such as `--data-integrity-etag`.
    pub async fn versity(options: &[&str]) -> Self {
        Self::versity_in(None, false, options, &[]).await
    }

    /// Starts a versitygw with versioning. It needs a file system with extended attributes: with a sidecar folder, a
    /// key that was deleted once never reappears.
    pub async fn versity_with_versions() -> Self {
        Self::versity_in(None, true, &[], &[]).await
    }

    /// Starts a versitygw with its data in this folder.
    pub async fn versity_at(data: &Path) -> Self {
        Self::versity_in(Some(data), false, &[], &[]).await
    }

    /// Starts a versitygw that publishes bucket notifications to this NATS server and subject.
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
        Self::spawn("versitygw", "RHIO_TEST_VERSITYGW", EXTRA, command).ready().await
    }

    /// Starts a single Garage node.
    pub async fn garage() -> Self {
        let rpc = PortLease::take();
        let command = |binary: &Path, folder: &Path, address: String| {
            let config = format!(
                "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
                 rpc_bind_addr = '127.0.0.1:{port}'\nrpc_public_addr = '127.0.0.1:{port}'\nrpc_secret = '{SECRET_KEY}'\n\
                 [s3_api]\ns3_region = '{REGION}'\napi_bind_addr = '{address}'\n",
                port = rpc.port()
            );
            fs::write(folder.join("garage.toml"), config).expect("the configuration can be written");
            let mut command = Command::new(binary);
            command.args(["--config", "garage.toml", "server"]);
            command
        };
        let mut server = Self::spawn("garage", "RHIO_TEST_GARAGE", EXTRA, command);
        let mut poll = Poll::new(READY_WITHIN);
        while let Err(reason) = server.try_garage_cli(&["status"]).await {
            server.keep_waiting(&mut poll, &reason).await;
        }
        let node = server.garage_cli(&["node", "id", "--quiet"]).await;
        let (node, _) = node.split_once('@').expect("a node ID and an address");
        server.garage_cli(&["layout", "assign", "--zone", "test", "--capacity", "1G", node]).await;
        server.garage_cli(&["layout", "apply", "--version", "1"]).await;
        server.garage_cli(&["key", "import", "--yes", ACCESS_KEY, SECRET_KEY]).await;
        server.garage_cli(&["key", "allow", "--create-bucket", ACCESS_KEY]).await;
        server.ready().await
    }

    /// Runs a `garage` command against this Garage, and returns its output.
    pub async fn garage_cli(&self, arguments: &[&str]) -> String {
        self.try_garage_cli(arguments).await.unwrap_or_else(|e| panic!("garage {arguments:?}: {e}"))
    }

    async fn try_garage_cli(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = tokio::process::Command::new(&self.binary);
        command.current_dir(self.folder.path()).args(["--config", "garage.toml"]).args(arguments).kill_on_drop(true);
        let output = tokio::time::timeout(READY_WITHIN, command.output()).await.map_err(|e| e.to_string())?;
        let output = output.map_err(|e| e.to_string())?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    /// Starts `rclone serve s3` on a folder.
    pub async fn rclone() -> Self {
        let command = |binary: &Path, folder: &Path, address: String| {
            fs::create_dir(folder.join("data")).expect("a folder can be made");
            let mut command = Command::new(binary);
            command
                .args(["serve", "s3", "--config", "rclone.conf", "--cache-dir", "cache", "--addr", &address])
                .args(["--auth-key", &format!("{ACCESS_KEY},{SECRET_KEY}")])
                .arg(folder.join("data"));
            command
        };
        Self::spawn("rclone", "RHIO_TEST_RCLONE", EXTRA, command).ready().await
    }

    /// Starts nginx as a reverse proxy for the S3 server at `upstream`. `directives` go into its `server` block.
    pub async fn nginx(upstream: &str, directives: &str) -> Self {
        let command = |binary: &Path, folder: &Path, address: String| {
            let temporary = ["client_body", "proxy", "fastcgi", "scgi", "uwsgi"];
            let temporary = temporary.map(|kind| format!("{kind}_temp_path {kind};")).concat();
            // Without a master process no worker outlives it and no user is switched to; the default one may not exist. The
            // Host header is signed.
            let config = format!(
                "daemon off; master_process off; user root; pid pid; error_log stderr; events {{}}\n\
                 http {{ access_log off; {temporary} server {{ listen {address}; {directives}\n\
                 location / {{ proxy_pass {upstream}; proxy_http_version 1.1; proxy_set_header Host $http_host; }} }} }}\n"
            );
            fs::write(folder.join("nginx.conf"), config).expect("the configuration can be written");
            let mut command = Command::new(binary);
            command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder);
            command
        };
        Self::spawn("nginx", "RHIO_TEST_NGINX", EXTRA, command).ready().await
    }

    fn spawn(
        name: &'static str,
        variable: &str,
        source: &str,
        command: impl FnOnce(&Path, &Path, String) -> Command,
    ) -> Self {
        let binary = find(name, variable, source).unwrap_or_else(|e| panic!("{e:#}"));
        let folder = TempDir::with_prefix(format!("rhio-{name}-")).expect("a temporary folder");
        let port = PortLease::take();
        let mut command = command(&binary, folder.path(), format!("127.0.0.1:{}", port.port()));
        command.current_dir(folder.path());
        let process = Process::spawn(command, &folder.path().join("log"), &folder);
        let process = process.unwrap_or_else(|e| panic!("cannot start {name}: {e}"));
        Self { name, binary, folder, port, process }
    }

    /// Waits until it serves S3 requests.
    async fn ready(mut self) -> Self {
        let endpoint = self.endpoint();
        let mut poll = Poll::new(READY_WITHIN);
        while let Err(reason) = list_buckets(&endpoint).await {
            self.keep_waiting(&mut poll, &reason).await;
        }
        self
    }

    /// Pauses before the next readiness check. Panics if the server has exited or the time is over.
    async fn keep_waiting(&mut self, poll: &mut Poll, reason: &str) {
        if let Some(status) = self.process.ended() {
            panic!("{} ended at its start ({status})", self.name);
        }
        assert!(!poll.is_over(), "{} is not ready at {} ({reason})", self.name, self.endpoint());
        poll.pause().await;
    }

    /// `http://127.0.0.1:<port>`: the value for `s3.endpoint`, with path-style addressing.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port.port())
    }

    /// Its TCP port.
    pub fn port(&self) -> u16 {
        self.port.port()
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

    /// Creates a bucket and returns a client for it.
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
