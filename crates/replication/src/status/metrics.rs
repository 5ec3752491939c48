//! The router's Prometheus counters and histograms. The daemon derives the metrics of each publication and subscription
//! from the status. `docs/reference/metrics.md` lists all of them. An `import` transfer reads content to hash it.

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry,
    exponential_buckets, register_histogram_vec_with_registry, register_histogram_with_registry,
    register_int_counter_vec_with_registry, register_int_counter_with_registry, register_int_gauge_vec_with_registry,
};
use rhio_net::links::{ConnectionMetrics, ConnectionRefusal};

#[derive(Debug)]
pub struct Metrics {
    pub registry: Registry,
    pub sign_seconds: Histogram,
    pub apply_seconds: Histogram,
    pub replication_seconds: Histogram,
    pub transfers: IntCounterVec,
    pub transfer_bytes: IntCounterVec,
    pub transfer_seconds: HistogramVec,
    /// Objects that were repaired after a delayed S3 request of an earlier leader had changed them.
    pub object_repairs: IntCounter,
    pub index_bytes: IntGaugeVec,
    pub index_rebuilds: IntCounter,
    pub connections_refused: IntCounterVec,
    pub spans: IntCounterVec,
}

impl Metrics {
    /// Registers all metrics. Fails only if two have the same name.
    pub fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let histogram = |name: &str, help: &str, buckets: Vec<f64>| {
            register_histogram_with_registry!(HistogramOpts::new(name, help).buckets(buckets), registry)
        };
        let counters = |name: &str, help: &str, labels: &[&str]| {
            register_int_counter_vec_with_registry!(Opts::new(name, help), labels, registry)
        };
        // 250 µs to 4 s for processing, and 1 ms to 12 days for the age of messages.
        let work = exponential_buckets(0.000_25, 2.0, 15)?;
        let age = exponential_buckets(0.001, 4.0, 16)?;
        let transfer = exponential_buckets(0.01, 4.0, 10)?;
        let metrics = Self {
            sign_seconds: histogram(
                "rhio_seal_duration_seconds",
                "Time from signing a batch to its acknowledgement by the state stream",
                work.clone(),
            )?,
            apply_seconds: histogram(
                "rhio_apply_duration_seconds",
                "Time from receiving a batch to committing its checkpoint",
                work,
            )?,
            replication_seconds: histogram(
                "rhio_replication_latency_seconds",
                "Time from a message's source timestamp to its commit on this node, including clock skew",
                age,
            )?,
            transfers: counters(
                "rhio_transfers_total",
                "Finished object transfers, by direction and outcome",
                &["direction", "outcome"],
            )?,
            transfer_bytes: counters(
                "rhio_transfer_bytes_total",
                "Object bytes transferred, by direction",
                &["direction"],
            )?,
            transfer_seconds: register_histogram_vec_with_registry!(
                HistogramOpts::new("rhio_transfer_duration_seconds", "Duration of successful object transfers")
                    .buckets(transfer),
                &["direction"],
                registry
            )?,
            object_repairs: register_int_counter_with_registry!(
                "rhio_ha_object_repairs_total",
                "Objects repaired after a delayed request of an earlier leader changed them",
                registry
            )?,
            index_bytes: register_int_gauge_vec_with_registry!(
                Opts::new("rhio_index_bytes", "Size of the buckets' indexes, on disk or in memory"),
                &["location"],
                registry
            )?,
            index_rebuilds: register_int_counter_with_registry!(
                "rhio_index_rebuilds_total",
                "Times that a bucket's index was rebuilt from the state stream",
                registry
            )?,
            connections_refused: counters(
                "rhio_connections_refused_total",
                "Peer connections refused by this node or by the peer",
                &["by"],
            )?,
            spans: counters("rhio_tracing_spans_total", "Trace spans exported or dropped", &["outcome"])?,
            registry,
        };
        metrics.initialize_series();
        Ok(metrics)
    }

    /// Creates every series at zero, because an alert misses the first increase of a series that was absent.
    fn initialize_series(&self) {
        for direction in ["import", "send", "receive"] {
            for outcome in ["done", "failed"] {
                self.transfers.with_label_values(&[direction, outcome]);
            }
            self.transfer_bytes.with_label_values(&[direction]);
            self.transfer_seconds.with_label_values(&[direction]);
        }
        for by in ["us", "peer"] {
            self.connections_refused.with_label_values(&[by]);
        }
        for outcome in ["exported", "dropped"] {
            self.spans.with_label_values(&[outcome]);
        }
    }
}

impl ConnectionMetrics for Metrics {
    fn refused(&self, by: ConnectionRefusal) {
        let by = match by {
            ConnectionRefusal::ByUs => "us",
            ConnectionRefusal::ByPeer => "peer",
        };
        self.connections_refused.with_label_values(&[by]).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_counters_start_at_zero() {
        let metrics = Metrics::new().unwrap();
        let text = prometheus::TextEncoder::new().encode_to_string(&metrics.registry.gather()).unwrap();
        assert!(text.contains("rhio_transfers_total{direction=\"send\",outcome=\"failed\"} 0"), "{text}");
    }
}
