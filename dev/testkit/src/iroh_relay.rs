//! The relay server that iroh's authors publish.

use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::eventually::Poll;
use crate::login::Certificates;
use crate::process::{Process, find, print_tail};
use crate::wan::Site;

const READY_WITHIN: Duration = Duration::from_secs(60);

/// An `iroh-relay` process at a site of the emulated internet. It is killed when dropped.
#[derive(Debug)]
pub struct IrohRelay {
    process: Process,
    folder: TempDir,
}

impl IrohRelay {
    /// Starts it with TLS on this TCP port, for the nodes with these public keys.
    pub async fn start(site: &Site, port: u16, certificates: &Certificates, nodes: &[String]) -> Self {
        let binary = find("iroh-relay", "RHIO_TEST_IROH_RELAY", "`scripts/servers iroh-relay` builds it");
        let mut command = Command::new(binary.unwrap_or_else(|e| panic!("{e:#}")));
        let folder = TempDir::with_prefix("rhio-iroh-relay-").expect("a temporary folder");
        let (cert, key) = (certificates.file("server.pem"), certificates.file("server-key.pem"));
        let config = format!(
            "http_bind_addr = \"127.0.0.1:8080\"\nenable_metrics = false\nenable_quic_addr_discovery = true\n\
             access.allowlist = {nodes:?}\n[tls]\nhttps_bind_addr = \"0.0.0.0:{port}\"\ncert_mode = \"Manual\"\n\
             manual_cert_path = {cert:?}\nmanual_key_path = {key:?}\n"
        );
        let file = folder.path().join("relay.toml");
        std::fs::write(&file, config).expect("the configuration can be written");
        command.arg("--config-path").arg(file).env("RUST_LOG", "info");
        let process = Process::spawn_at(Some(site), command, &folder.path().join("log"), &folder);
        let mut relay = Self { process: process.unwrap_or_else(|e| panic!("cannot start iroh-relay: {e}")), folder };
        let mut poll = Poll::new(READY_WITHIN);
        while site.inside(|| std::net::TcpStream::connect(("127.0.0.1", port))).is_err() {
            assert!(relay.process.ended().is_none() && !poll.is_over(), "iroh-relay does not listen");
            poll.pause().await;
        }
        relay
    }
}

impl Drop for IrohRelay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_tail("iroh-relay", &self.folder.path().join("log"));
        }
    }
}
