//! Brings the state stream to the current format, before the data path starts.
