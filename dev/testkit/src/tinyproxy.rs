//! A real HTTP proxy.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::eventually::Poll;
use crate::ports::PortLease;
use crate::process::{Process, find, print_tail};
use crate::wan::Site;

const READY_WITHIN: Duration = Duration::from_secs(60);

/// A `tinyproxy` process. It is killed when dropped.
#[derive(Debug)]
pub struct Tinyproxy {
    process: Process,
    folder: TempDir,
    address: SocketAddr,
    _port: PortLease,
}

impl Tinyproxy {
    /// Starts it on 127.0.0.1. `settings` are lines of its configuration, such as `BasicAuth user password`.
    pub async fn start(settings: &str) -> Self {
        Self::spawn(None, settings).await
    }

    /// Starts it at a site of the emulated internet, with `hosts` as its own `/etc/hosts`. Needs root.
    pub async fn start_at(site: &Site, hosts: &str, settings: &str) -> Self {
        Self::spawn(Some((site, hosts)), settings).await
    }

    async fn spawn(place: Option<(&Site, &str)>, settings: &str) -> Self {
        let binary = find("tinyproxy", "RHIO_TEST_TINYPROXY", "install it (Debian: tinyproxy-bin)");
        let binary = binary.unwrap_or_else(|e| panic!("{e:#}"));
        let folder = TempDir::with_prefix("rhio-tinyproxy-").expect("a temporary folder");
        let site = place.map(|(site, _)| site);
        let port = PortLease::take();
        let address = SocketAddr::from((site.map_or(Ipv4Addr::LOCALHOST, Site::address), port.port()));
        let config = format!("Listen {}\nPort {}\nLogLevel Connect\n{settings}\n", address.ip(), address.port());
        std::fs::write(folder.path().join("config"), config).expect("the configuration can be written");
        let mut command = match place {
            None => Command::new(binary),
            Some((_, hosts)) => {
                std::fs::write(folder.path().join("hosts"), hosts).expect("the hosts can be written");
                let mut command = Command::new("unshare");
                command.args(["--mount", "sh", "-c", r#"mount --bind hosts /etc/hosts && exec "$0" "$@""#]).arg(binary);
                command
            }
        };
        command.args(["-d", "-c", "config"]).current_dir(folder.path());
        let process = Process::spawn_at(site, command, &folder.path().join("log"), &folder);
        let process = process.unwrap_or_else(|e| panic!("cannot start tinyproxy: {e}"));
        let mut proxy = Self { process, folder, address, _port: port };
        let listens = || TcpStream::connect(address).is_ok();
        let mut poll = Poll::new(READY_WITHIN);
        while !site.map_or_else(listens, |site| site.inside(listens)) {
            assert!(proxy.process.ended().is_none() && !poll.is_over(), "tinyproxy does not listen");
            poll.pause().await;
        }
        proxy
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Tinyproxy {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_tail("tinyproxy", &self.folder.path().join("log"));
        }
    }
}
