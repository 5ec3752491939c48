//! Gathers the facts from which the reconciler expands patterns. Without a pattern, it sends no request.
//!
//! | module | job |
//! | --- | --- |
//! | `local` | lists the local streams and buckets, and updates the subjects of copies |
//! | `drains` | finds out when a copy can release a subject that has moved |
//! | `retention` | prunes the logs of deleted streams |
//! | `catalogs` | finds the catalogs of deleted buckets |
//! | `records` | stores which sources were accepted |
//! | `listings` | exchanges with peers what each publishes to the other |
//! | `show` | formats a peer's listing for `rhio peers show` |

pub mod catalogs;
mod drains;
pub mod listings;
pub mod local;
pub mod records;
pub mod retention;
mod show;
