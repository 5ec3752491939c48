//! Lets replicas, the subscribers that store an author's logs, serve them to other subscribers.
//!
//! The author signs a forwarding grant, which states who may read its logs from replicas and until when
//! ([`grant_issuer`]). An author with too many subscribers sends new ones to replicas ([`redirect`]). A replica checks
//! each subscriber against the grant ([`granted_log`]), and relays the queries that only the author can answer
//! ([`upstream`]).

pub mod grant_issuer;
pub mod granted_log;
pub mod redirect;
pub mod upstream;
