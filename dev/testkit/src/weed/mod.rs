//! A real S3 server for one test: SeaweedFS.

mod bucket;
mod xml;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use crate::eventually::Poll;
use crate::login::Certificates;
use crate::ports::PortLease;
use crate::process::{Ended, Process, find, memory, print_tail, tail};
use crate::wan::Site;

pub(crate) use bucket::list_buckets;
pub use bucket::{Bucket, Headers};

/// Startup timeout, which allows for recovering data.
const READY_WITHIN: Duration = Duration::from_secs(60);
const STOPPED_WITHIN: Duration = Duration::from_secs(30);
/// Another program may bind a leased port first, so up to this many are tried.
const PORTS_TRIED: usize = 3;
/// The access key. A constant, since it listens on 127.0.0.1 only. Garage requires this format of both keys.
pub const ACCESS_KEY: &str = "GK7e577e577e577e577e577e57";
/// The name and the access key of the second user.
const USER: &str = "restricted";
/// The region that requests name: what rhio names where the configuration does not. SeaweedFS takes any.
pub(crate) const REGION: &str = "eu-central-1";
/// The secret key.
pub const SECRET_KEY: &str = "7e577e577e577e577e577e577e577e577e577e577e577e577e577e577e577e57";

/// The `weed` to use: what `RHIO_TEST_WEED` names, else one on PATH, else the one that `make servers` installs.
pub fn find_weed() -> anyhow::Result<PathBuf> {
    find("weed", "RHIO_TEST_WEED", "`make servers` installs it")
}

/// A SeaweedFS with its S3 gateway on 127.0.0.1 and its data in a temporary folder. Requests must be signed; see
/// [`access_key`](Self::access_key).
///
/// It keeps ports and data over [`restart`](Self::restart), and is killed when dropped.
#[derive(Debug)]
pub struct WeedServer {
    binary: PathBuf,
    folder: TempDir,
    ports: Ports,
    /// For a second S3 port, with TLS.
    certificates: Option<Certificates>,
    site: Option<Site>,
    process: Option<Process>,
    /// The IAM policy of a second user.
    policy: Option<String>,
}

/// Each component listens on two ports. Any that is not set here would use a fixed default.
#[derive(Debug)]
struct Ports {
    master: [PortLease; 2],
    volume: [PortLease; 2],
    filer: [PortLease; 2],
    s3: [PortLease; 2],
    admin: [PortLease; 2],
    https: PortLease,
}

impl Ports {
    fn take() -> Self {
        let pair = || [PortLease::take(), PortLease::take()];
        Self { master: pair(), volume: pair(), filer: pair(), s3: pair(), admin: pair(), https: PortLease::take() }
    }

    fn all(&self) -> [(&'static str, &[PortLease; 2]); 5] {
        [
            ("master", &self.master),
            ("volume", &self.volume),
            ("filer", &self.filer),
            ("s3", &self.s3),
            ("admin", &self.admin),
        ]
    }
}

impl WeedServer {
    /// Starts a server and waits until it accepts writes.
    pub async fn start() -> Self {
        Self::try_start().await.unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// Fallible variant: returns the error instead of panicking.
    pub async fn try_start() -> anyhow::Result<Self> {
        Self::try_start_with(None, None).await
    }

    /// Starts a server that also has a [TLS endpoint](Self::tls_endpoint).
    pub async fn try_start_with_tls() -> anyhow::Result<Self> {
        Self::try_start_with(Some(Certificates::new()), None).await
    }

    /// Like `try_start_with_tls`, at a site of the emulated internet. It also listens on the site's address, which its
    /// certificate names.
    pub async fn try_start_at(site: &Site) -> anyhow::Result<Self> {
        let certificates = Certificates::of(&["127.0.0.1", &site.address().to_string()]);
        Self::try_start_with(Some(certificates), Some(site.clone())).await
    }

    async fn try_start_with(certificates: Option<Certificates>, site: Option<Site>) -> anyhow::Result<Self> {
        let mut server = Self {
            binary: find_weed()?,
            folder: TempDir::with_prefix("rhio-weed-").context("cannot create a temporary folder")?,
            ports: Ports::take(),
            certificates,
            site,
            process: None,
            policy: None,
        };
        for _ in 1..PORTS_TRIED {
            match server.launch().await {
                Err(_) if server.log_holds("address already in use") => {
                    server.remove_sockets();
                    server.ports = Ports::take();
                    fs::write(server.log_path(), "")?;
                }
                result => return result.map(|()| server),
            }
        }
        server.launch().await.map(|()| server)
    }

    async fn launch(&mut self) -> anyhow::Result<()> {
        let identities = self.folder.path().join("s3.json");
        let credentials = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let actions = ["Admin", "Read", "Write", "List", "Tagging"];
        let admin = json!({ "name": "test", "credentials": credentials, "actions": actions });
        let text = match &self.policy {
            None => json!({ "identities": [admin] }),
            Some(policy) => {
                let credentials = json!([{ "accessKey": USER, "secretKey": SECRET_KEY }]);
                let user = json!({ "name": USER, "credentials": credentials, "policyNames": [USER] });
                json!({ "identities": [admin, user], "policies": [{ "name": USER, "content": policy }] })
            }
        };
        fs::write(&identities, text.to_string()).with_context(|| format!("cannot write {}", identities.display()))?;
        fs::create_dir_all(self.data_path()).context("cannot create the data folder")?;

        // All components in one process; `weed server` does the same but takes several times longer to start.
        let mut command = Command::new(&self.binary);
        command.current_dir(self.folder.path()).args(["-logtostderr", "mini", "-ip=127.0.0.1"]);
        command.arg(if self.site.is_some() { "-ip.bind=0.0.0.0" } else { "-ip.bind=127.0.0.1" });
        for (part, [http, grpc]) in self.ports.all() {
            command.arg(format!("-{part}.port={}", http.port())).arg(format!("-{part}.port.grpc={}", grpc.port()));
        }
        let path = |name: &str| self.folder.path().join(name).display().to_string();
        command.args([
            format!("-dir={}", self.data_path().display()),
            format!("-s3.config={}", identities.display()),
            format!("-s3.localSocket={}", path("s3.sock")),
            format!("-filer.localSocket={}", path("filer.sock")),
        ]);
        command.args([
            // A missing bucket must be an error, as on other servers.
            "-s3.autoCreateBucket=false",
            "-master.telemetry=false",
            "-master.electionTimeout=100ms",
            "-master.heartbeatInterval=50ms",
            "-master.volumeSizeLimitMB=1024",
            "-volume.preStopSeconds=0",
            "-s3.port.iceberg=0",
            "-s3.port.lance=0",
            "-webdav=false",
            "-admin.ui=false",
        ]);
        if let Some(certificates) = &self.certificates {
            command.args([
                format!("-s3.port.https={}", self.ports.https.port()),
                format!("-s3.cert.file={}", certificates.file("server.pem").display()),
                format!("-s3.key.file={}", certificates.file("server-key.pem").display()),
            ]);
        }
        if let Some(site) = &self.site {
            site.open_door(self.ports.master[0].port())?;
            site.open_door(self.ports.s3[0].port())?;
        }
        let process = Process::spawn_at(self.site.as_ref(), command, &self.log_path(), &self.folder)
            .with_context(|| format!("cannot start {}", self.binary.display()))?;
        self.process = Some(process);

        let mut poll = Poll::new(READY_WITHIN);
        loop {
            let answers = self.takes_objects().await;
            if let Some(status) = self.process.as_mut().and_then(Process::ended) {
                self.process = None;
                bail!("weed ended at its start ({status}):\n{}", tail(&self.log_path(), 20));
            }
            match answers {
                Ok(()) => return Ok(()),
                Err(reason) if poll.is_over() => {
                    self.process = None;
                    bail!("weed is not ready at {} ({reason}):\n{}", self.endpoint(), tail(&self.log_path(), 20));
                }
                Err(_) => poll.pause().await,
            }
        }
    }

    /// Whether it accepts signed requests and has a writable volume.
    async fn takes_objects(&self) -> Result<(), String> {
        let master = format!("http://127.0.0.1:{}/dir/status", self.ports.master[0].port());
        let places = bucket::get_text(&master).await?;
        let places: serde_json::Value = serde_json::from_str(&places).map_err(|e| e.to_string())?;
        if places["Topology"]["Free"].as_u64().unwrap_or(0) == 0 {
            return Err("it has no place for data".into());
        }
        bucket::list_buckets(&self.endpoint()).await
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }

    /// Stops it gracefully and waits.
    pub async fn stop(&mut self) -> Option<Ended> {
        let mut process = self.process.take()?;
        let ended = process.terminate(STOPPED_WITHIN).await;
        assert!(ended.is_some(), "weed did not stop within {STOPPED_WITHIN:?}");
        ended
    }

    /// Starts it again on the same ports and data, after stopping it if it runs.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.launch().await.unwrap_or_else(|e| panic!("{e:#}"));
    }

    /// Restarts it with a second user, who has only this IAM policy. Returns that user's access key and secret key.
    pub async fn add_user(&mut self, policy: &str) -> (String, String) {
        self.policy = Some(policy.to_owned());
        self.kill();
        self.restart().await;
        (USER.to_owned(), SECRET_KEY.to_owned())
    }

    /// Freezes it: connections stay open and nothing answers.
    pub fn pause(&mut self) {
        self.process.as_mut().expect("a running server").signal(Signal::STOP);
    }

    /// Resumes it after [`pause`](Self::pause).
    pub fn resume(&mut self) {
        self.process.as_mut().expect("a running server").signal(Signal::CONT);
    }

    /// Whether its process exists, paused or not.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.ended().is_none())
    }

    /// `http://127.0.0.1:<port>`: the value for `s3.endpoint`, with path-style addressing.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.s3[0].port())
    }

    /// `https://127.0.0.1:<port>`, if it was started with TLS. Nothing trusts its certificate.
    pub fn tls_endpoint(&self) -> Option<String> {
        self.certificates.as_ref().map(|_| format!("https://127.0.0.1:{}", self.ports.https.port()))
    }

    /// The CA that signed the certificate of the [TLS endpoint](Self::tls_endpoint), as a PEM file.
    pub fn ca_file(&self) -> Option<PathBuf> {
        self.certificates.as_ref().map(|certificates| certificates.file("ca.pem"))
    }

    /// The administrator's access key.
    pub fn access_key(&self) -> &str {
        ACCESS_KEY
    }

    /// The matching secret key.
    pub fn secret_key(&self) -> &str {
        SECRET_KEY
    }

    /// A client for one of its buckets, which need not exist yet.
    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket::new(&self.endpoint(), name)
    }

    /// Creates a bucket and returns a client for it.
    pub async fn create_bucket(&self, name: &str) -> Bucket {
        let bucket = self.bucket(name);
        bucket.create().await;
        bucket
    }

    /// The process id. Panics when it is down.
    pub fn process_id(&self) -> u32 {
        self.process.as_ref().expect("a running server").id()
    }

    /// Peak RSS since its start, in bytes.
    pub fn rss_peak_bytes(&self) -> u64 {
        memory(self.process_id(), "VmHWM")
    }

    /// Its log file, which is appended to across restarts.
    pub fn log_path(&self) -> PathBuf {
        self.folder.path().join("weed.log")
    }

    /// Where it keeps its data.
    pub fn data_path(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn log_holds(&self, words: &str) -> bool {
        fs::read_to_string(self.log_path()).is_ok_and(|text| text.contains(words))
    }

    /// Its components also use Unix sockets with fixed names, which a kill leaves behind.
    fn remove_sockets(&self) {
        for (part, [_, grpc]) in self.ports.all() {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{}.sock", grpc.port()));
        }
    }
}

impl Drop for WeedServer {
    fn drop(&mut self) {
        self.kill();
        self.remove_sockets();
        if std::thread::panicking() {
            print_tail("weed", &self.log_path());
        }
    }
}
