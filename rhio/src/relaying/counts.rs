//! What a relay counts. `docs/reference/metrics.md` says what each one means.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder};

/// Counters and gauges of one relay.
#[derive(Clone, Debug)]
pub(super) struct Counts {
    registry: Registry,
    /// Nodes that are there.
    pub(super) nodes: IntGauge,
    /// Node connections accepted.
    pub(super) admitted: IntCounter,
    /// Connections that were not, by reason.
    refused: IntCounterVec,
    /// Bytes of packets that were put where their receiver gets them.
    pub(super) handed_on: IntCounter,
    /// Bytes for nodes that are not there.
    pub(super) absent: IntCounter,
    /// Bytes for nodes that read more slowly than others write.
    pub(super) full: IntCounter,
    /// Bytes beyond the rate that a node may send.
    pub(super) over: IntCounter,
}

/// Why a connection came to nothing.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refusal {
    /// The node is not listed.
    Unlisted,
    /// Its login is not bound to this relay.
    Unbound,
    /// There are too many.
    Full,
    /// It did not say what a node says, or not in time.
    Nonsense,
}

impl Counts {
    pub(super) fn new() -> prometheus::Result<Self> {
        let registry = Registry::new();
        let dropped = Opts::new("rhio_relay_dropped_bytes_total", "Packet bytes dropped, by reason");
        let dropped = IntCounterVec::new(dropped, &["reason"])?;
        let refused = Opts::new("rhio_relay_refused_total", "Connections refused, by reason");
        let refused = IntCounterVec::new(refused, &["reason"])?;
        let nodes = IntGauge::new("rhio_relay_nodes", "Nodes connected to the relay")?;
        let admitted = IntCounter::new("rhio_relay_connections_total", "Node connections accepted")?;
        let handed_on = IntCounter::new("rhio_relay_bytes_total", "Packet bytes forwarded")?;
        registry.register(Box::new(dropped.clone()))?;
        registry.register(Box::new(refused.clone()))?;
        registry.register(Box::new(nodes.clone()))?;
        registry.register(Box::new(admitted.clone()))?;
        registry.register(Box::new(handed_on.clone()))?;
        let counts = Self {
            registry,
            nodes,
            admitted,
            refused,
            handed_on,
            absent: dropped.with_label_values(&["absent"]),
            full: dropped.with_label_values(&["full"]),
            over: dropped.with_label_values(&["rate"]),
        };
        // So that each begins at 0.
        for reason in [Refusal::Unlisted, Refusal::Unbound, Refusal::Full, Refusal::Nonsense] {
            counts.of(reason).reset();
        }
        Ok(counts)
    }

    fn of(&self, reason: Refusal) -> IntCounter {
        let label = match reason {
            Refusal::Unlisted => "unlisted",
            Refusal::Unbound => "unbound",
            Refusal::Full => "full",
            Refusal::Nonsense => "protocol",
        };
        self.refused.with_label_values(&[label])
    }

    pub(super) fn refuse(&self, reason: Refusal) {
        self.of(reason).inc();
    }

    /// All of them in Prometheus's text format.
    pub(super) fn render(&self) -> prometheus::Result<String> {
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }
}
