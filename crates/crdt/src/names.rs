//! The JetStream names that a collection occupies.

pub fn deltas_stream(collection: &str) -> String {
    format!("RHIO_DELTAS_{collection}")
}

/// The stream of its entity states and checkpoint.
pub fn index_stream(collection: &str) -> String {
    format!("RHIO_INDEX_{collection}")
}

/// The KV bucket of its resolved view.
pub fn bucket(collection: &str) -> String {
    format!("rhio_{collection}")
}

/// The name and subject prefix of each of its streams: the KV bucket's, the deltas' and the index's.
pub fn streams(collection: &str) -> [(String, String); 3] {
    let bucket = bucket(collection);
    [
        (format!("KV_{bucket}"), format!("$KV.{bucket}")),
        (deltas_stream(collection), deltas_prefix(collection)),
        (index_stream(collection), format!("rhio-index.{collection}")),
    ]
}

pub fn deltas_prefix(collection: &str) -> String {
    format!("rhio-deltas.{collection}")
}
