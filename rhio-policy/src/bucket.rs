//! How an object is written to a destination bucket.
