//! The relay's metrics, documented in `docs/reference/metrics.md`.

use prometheus::core::Collector;
use prometheus::{GaugeVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder};
use rhio_api::times::epoch_seconds;

use crate::certificate::{EXPIRY_HELP, EXPIRY_METRIC, START_HELP, START_METRIC, Validity};
use crate::telemetry::logging;

#[derive(Clone, Debug)]
pub(super) struct Metrics {
    registry: Registry,
    pub(super) nodes: IntGauge,
    pub(super) admitted: IntCounter,
    refused: IntCounterVec,
    /// Packet bytes queued for their recipient.
    pub(super) forwarded: IntCounter,
    /// Bytes dropped because the recipient is not connected.
    pub(super) dropped_absent: IntCounter,
    /// Bytes dropped because the recipient's queue is full.
    pub(super) dropped_full: IntCounter,
    /// Bytes dropped because the sender exceeded its rate limit.
    pub(super) dropped_rate: IntCounter,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Refusal {
    /// The node is not listed.
    Unlisted,
    /// Its login is not bound to this relay.
    Unbound,
    Full,
    /// The handshake was invalid or timed out.
    Protocol,
}

impl Metrics {
    pub(super) fn new() -> prometheus::Result<Self> {
        let registry = Registry::new();
        let dropped = Opts::new("rhio_relay_dropped_bytes_total", "Packet bytes dropped, by reason");
        let dropped = IntCounterVec::new(dropped, &["reason"])?;
        let refused = Opts::new("rhio_relay_refused_total", "Connections refused, by reason");
        let refused = IntCounterVec::new(refused, &["reason"])?;
        let nodes = IntGauge::new("rhio_relay_nodes", "Nodes connected to the relay")?;
        let admitted = IntCounter::new("rhio_relay_connections_total", "Node connections accepted")?;
        let forwarded = IntCounter::new("rhio_relay_bytes_total", "Packet bytes forwarded")?;
        registry.register(Box::new(dropped.clone()))?;
        registry.register(Box::new(refused.clone()))?;
        registry.register(Box::new(nodes.clone()))?;
        registry.register(Box::new(admitted.clone()))?;
        registry.register(Box::new(forwarded.clone()))?;
        let metrics = Self {
            registry,
            nodes,
            admitted,
            refused,
            forwarded,
            dropped_absent: dropped.with_label_values(&["absent"]),
            dropped_full: dropped.with_label_values(&["full"]),
            dropped_rate: dropped.with_label_values(&["rate"]),
        };
        // Export every reason from the start, at 0.
        for reason in [Refusal::Unlisted, Refusal::Unbound, Refusal::Full, Refusal::Protocol] {
            metrics.refusals(reason).reset();
        }
        Ok(metrics)
    }

    fn refusals(&self, reason: Refusal) -> IntCounter {
        let label = match reason {
            Refusal::Unlisted => "unlisted",
            Refusal::Unbound => "unbound",
            Refusal::Full => "full",
            Refusal::Protocol => "protocol",
        };
        self.refused.with_label_values(&[label])
    }

    pub(super) fn refuse(&self, reason: Refusal) {
        self.refusals(reason).inc();
    }

    /// `validity` is that of the relay's certificate, if it has one.
    pub(super) fn render(&self, validity: Option<Validity>) -> prometheus::Result<String> {
        let mut families = logging::dropped_lines_metric()?.collect();
        families.extend(self.registry.gather());
        if let Some(Validity { not_before, not_after }) = validity {
            for (name, help, time) in [(START_METRIC, START_HELP, not_before), (EXPIRY_METRIC, EXPIRY_HELP, not_after)]
            {
                let gauge = GaugeVec::new(Opts::new(name, help), &["certificate"])?;
                gauge.with_label_values(&["relay.tls"]).set(epoch_seconds(time));
                families.extend(gauge.collect());
            }
        }
        TextEncoder::new().encode_to_string(&families)
    }
}
