//! Resolves names with the system's resolver, which takes 5 s or more for each silent name server.
//!
//! A lookup outlives its caller, and its result is kept. While the next lookup of that name is slow, callers get the kept
//! result. So a dial with any timeout succeeds at a retry, and a resolver that works is asked each time.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a lookup may take before its previous result is used.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(30);
/// A lookup that takes longer is worth a warning.
const SLOW: Duration = Duration::from_secs(2);
/// Each lookup in flight has a thread.
const MAX_IN_FLIGHT: usize = 512;
const MAX_NAMES: usize = 4096;

static NAMES: Names = Names(Mutex::new(BTreeMap::new()));

type Outcome = Result<Vec<IpAddr>, String>;
type InFlight = watch::Receiver<Option<Outcome>>;

struct Names(Mutex<BTreeMap<String, Name>>);

#[derive(Default)]
struct Name {
    known: Option<Vec<IpAddr>>,
    in_flight: Option<InFlight>,
    /// The duration of the last lookup that succeeded.
    took: Duration,
}

/// The addresses of a host name or IP address, in the system's order of preference. There is at least one.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = host.trim_matches(['[', ']']);
    // This keeps the zone of an IPv6 address.
    if host.contains('%') {
        return Ok(tokio::net::lookup_host((host, port)).await?.collect());
    }
    let found = match host.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => NAMES.lookup(host, ask_system).await,
    };
    let found = found.map_err(|reason| io::Error::other(format!("DNS lookup of '{host}' failed: {reason}")))?;
    Ok(found.into_iter().map(|address| SocketAddr::new(address, port)).collect())
}

/// The names that this process has resolved slowly, and how long that took.
pub fn slow_lookups() -> Vec<(String, Duration)> {
    let names = NAMES.0.lock();
    names.iter().filter(|(_, name)| name.took > SLOW).map(|(host, name)| (host.clone(), name.took)).collect()
}

fn ask_system(host: &str) -> Outcome {
    let found = (host, 0).to_socket_addrs().map_err(|error| error.to_string())?;
    let addresses: Vec<_> = found.map(|address| address.ip()).collect();
    if addresses.is_empty() { Err("it has no address".to_owned()) } else { Ok(addresses) }
}

impl Names {
    async fn lookup(&'static self, host: &str, ask: impl FnOnce(&str) -> Outcome + Send + 'static) -> Outcome {
        let (mut in_flight, known) = self.start(host, ask)?;
        let limit = if known.is_some() { REFRESH_TIMEOUT } else { TIMEOUT };
        let outcome = timeout(limit, in_flight.wait_for(Option::is_some)).await;
        let outcome = outcome.ok().and_then(|outcome| outcome.ok()?.clone());
        outcome.or(known.map(Ok)).unwrap_or_else(|| Err(format!("no response within {} s", TIMEOUT.as_secs())))
    }

    /// Starts a lookup unless one is in flight. Returns that, and the previous result.
    fn start(
        &'static self,
        host: &str,
        ask: impl FnOnce(&str) -> Outcome + Send + 'static,
    ) -> Result<(InFlight, Option<Vec<IpAddr>>), String> {
        let mut names = self.0.lock();
        if names.len() >= MAX_NAMES {
            names.retain(|_, name| name.in_flight.is_some());
        }
        let is_full = names.values().filter(|name| name.in_flight.is_some()).count() >= MAX_IN_FLIGHT;
        let name = names.entry(host.to_owned()).or_default();
        if let Some(in_flight) = &name.in_flight {
            return Ok((in_flight.clone(), name.known.clone()));
        }
        let (sender, receiver) = watch::channel(None);
        if is_full {
            sender.send_replace(Some(name.known.clone().ok_or_else(|| "too many lookups are in flight".to_owned())));
            return Ok((receiver, None));
        }
        let host = host.to_owned();
        let work = move || {
            let started = Instant::now();
            let outcome = ask(&host);
            self.finish(host, &outcome, started.elapsed());
            sender.send_replace(Some(outcome));
        };
        std::thread::Builder::new().name("dns".to_owned()).spawn(work).map_err(|error| error.to_string())?;
        name.in_flight = Some(receiver.clone());
        Ok((receiver, name.known.clone()))
    }

    /// A prompt failure means that the name is gone. A slow one may only mean that the name servers are.
    fn finish(&self, host: String, outcome: &Outcome, took: Duration) {
        let mut names = self.0.lock();
        match outcome {
            Ok(addresses) => drop(names.insert(host, Name { known: Some(addresses.clone()), in_flight: None, took })),
            Err(_) if took < REFRESH_TIMEOUT => drop(names.remove(&host)),
            Err(_) => names.entry(host).or_default().in_flight = None,
        }
    }
}

/// Lets an HTTP client use [`lookup`].
#[cfg(feature = "reqwest")]
#[derive(Clone, Copy, Debug)]
pub struct HttpResolver;

#[cfg(feature = "reqwest")]
impl reqwest::dns::Resolve for HttpResolver {
    fn resolve(&self, name: reqwest::dns::Name) -> reqwest::dns::Resolving {
        Box::pin(async move {
            let addresses: reqwest::dns::Addrs = Box::new(lookup(name.as_str(), 0).await?.into_iter());
            Ok(addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    fn address(last: u8) -> Outcome {
        Ok(vec![IpAddr::from([192, 0, 2, last])])
    }

    #[tokio::test]
    async fn a_slow_lookup_serves_the_callers_that_follow() {
        static NAMES: Names = Names(Mutex::new(BTreeMap::new()));
        let (respond, response) = mpsc::channel();
        assert_eq!(NAMES.lookup("a", move |_| response.recv().unwrap()).now_or_never(), None);
        let mut second = Box::pin(NAMES.lookup("a", |_| address(9)));
        assert_eq!((&mut second).now_or_never(), None);
        respond.send(address(1)).unwrap();
        assert_eq!(second.await, address(1));

        let (respond, response) = mpsc::channel();
        assert_eq!(NAMES.lookup("a", move |_| response.recv().unwrap()).await, address(1));
        let (mut in_flight, _) = NAMES.start("a", |_| address(9)).unwrap();
        respond.send(address(2)).unwrap();
        in_flight.wait_for(Option::is_some).await.unwrap();
        assert_eq!(NAMES.0.lock()["a"].known, address(2).ok());
    }

    #[test]
    fn only_a_prompt_failure_forgets_the_addresses() {
        let names = Names(Mutex::default());
        names.finish("a".to_owned(), &address(1), Duration::ZERO);
        names.finish("a".to_owned(), &Err("timeout".to_owned()), SLOW);
        assert_eq!(names.0.lock()["a"].known, address(1).ok());
        names.finish("a".to_owned(), &Err("no such name".to_owned()), Duration::ZERO);
        assert!(names.0.lock().is_empty());
    }
}
