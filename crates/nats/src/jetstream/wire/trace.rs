//! Message traces (NATS 2.11): which streams a message would reach, as the servers on its path report it.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::PROBE_HEADERS;
use crate::connection::protocol::headers::CRLF;

const MAX_REPORTS: usize = 4096;

/// The reports that have arrived about one traced message.
#[derive(Debug, Default)]
pub struct Trace {
    streams: Vec<TracedStream>,
    /// Hops that servers have forwarded it over.
    forwarded: BTreeSet<String>,
    /// Hops whose server has reported; the first server's is empty.
    reported: BTreeSet<String>,
    reports: usize,
    has_untraced_hops: bool,
}

/// A stream that a traced message has reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracedStream {
    pub name: String,
    /// Its JetStream domain; empty for none.
    pub domain: String,
    /// Its server's cluster; empty for none.
    pub cluster: String,
    /// Its last sequence, unless it rejected the message for another reason.
    pub last: Option<u64>,
}

#[derive(Deserialize)]
struct Report {
    server: Server,
    request: Request,
    events: Vec<Event>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Server {
    domain: String,
    cluster: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    header: Header,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Header {
    #[serde(rename = "Nats-Trace-Hop")]
    hop: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Event {
    r#type: String,
    stream: String,
    hop: String,
    error: String,
}

impl Trace {
    /// Whether a server of this version traces messages. An older one delivers them.
    pub fn is_supported(version: &str) -> bool {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().unwrap_or_default());
        (numbers.next(), numbers.next()) >= (Some(2), Some(11))
    }

    /// The headers of a message that is traced to `inbox` and not delivered. They expect a last sequence that no stream
    /// has, so every stream rejects the message, even without trace support, and reports its real one.
    pub fn headers(inbox: &str) -> Vec<u8> {
        let probe = PROBE_HEADERS.strip_suffix(CRLF).unwrap_or(PROBE_HEADERS);
        [probe, format!("Nats-Trace-Only: true\r\nNats-Trace-Dest: {inbox}\r\n\r\n").as_bytes()].concat()
    }

    /// Reads a server's report. Anything else is ignored.
    pub fn add(&mut self, payload: &[u8]) {
        let report = serde_json::from_slice(payload).ok().filter(|_| self.reports < MAX_REPORTS);
        let Some(Report { server, request, events }) = report else { return };
        self.reports += 1;
        self.reported.insert(request.header.hop.into_iter().next().unwrap_or_default());
        for event in events {
            // `js`: a stream got the message. `eg`: it left the server. `si`: it was imported into another account.
            match event.r#type.as_str() {
                "js" => {
                    let last = event.error.strip_prefix("last sequence mismatch: ");
                    let last = last.and_then(|numbers| numbers.rsplit(' ').next()?.parse().ok());
                    let domain = server.domain.clone();
                    let cluster = server.cluster.clone();
                    self.streams.push(TracedStream { name: event.stream, domain, cluster, last });
                }
                "eg" if event.error.contains("does not support message tracing") => self.has_untraced_hops = true,
                "eg" if event.error.is_empty() && !event.hop.is_empty() => _ = self.forwarded.insert(event.hop),
                "si" => self.has_untraced_hops = true,
                _ => {}
            }
        }
    }

    pub fn streams(&self) -> &[TracedStream] {
        &self.streams
    }

    /// Whether every server on its path has reported.
    pub fn is_complete(&self) -> bool {
        self.reported.contains("") && self.forwarded.is_subset(&self.reported)
    }

    /// Whether an ordinary message may travel further: to a server without trace support, or into another account.
    pub fn has_untraced_hops(&self) -> bool {
        self.has_untraced_hops
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(domain: &str, hop: &str, events: &str) -> String {
        let hop = if hop.is_empty() { String::new() } else { format!(r#""Nats-Trace-Hop":["{hop}"]"#) };
        format!(r#"{{"server":{{"domain":"{domain}"}},"request":{{"header":{{{hop}}}}},"events":[{events}]}}"#)
    }

    #[test]
    fn a_trace_is_complete_when_every_hop_has_reported_in_any_order() {
        let stream = r#"{"type":"js","stream":"S","error":"last sequence mismatch: 9223372036854775807 vs 17"}"#;
        let reports = [
            report("leaf", "", r#"{"type":"in"},{"type":"eg","sub":"s.>"},{"type":"eg","hop":"1"}"#),
            report("hub", "1", r#"{"type":"eg","hop":"1.1"}"#),
            report("far", "1.1", stream),
        ];
        for order in [[0, 1, 2], [0, 2, 1], [2, 1, 0]] {
            let mut trace = Trace::default();
            for index in order {
                trace.add(b"an app's reply");
                assert!(!trace.is_complete(), "{order:?}");
                trace.add(reports[index].as_bytes());
            }
            assert!(trace.is_complete() && !trace.has_untraced_hops());
            let far = TracedStream { name: "S".into(), domain: "far".into(), cluster: String::new(), last: Some(17) };
            assert_eq!(trace.streams(), [far]);
        }
    }

    #[test]
    fn a_trace_ends_at_a_server_before_2_11() {
        let old = r#"{"type":"eg","hop":"1","error":"Not delivered because remote does not support message tracing"}"#;
        let mut trace = Trace::default();
        trace.add(report("leaf", "", old).as_bytes());
        assert!(trace.is_complete() && trace.has_untraced_hops());
        assert_eq!(
            ["2.9.25", "2.10.29", "", "2.11.0-RC.1", "3.0.0"].map(Trace::is_supported),
            [false, false, false, true, true]
        );
    }
}
