//! Real NATS deployments: authentication, clusters, permissions, limits and messages with arbitrary bytes.

mod accounts;
mod auth;
mod clusters;
mod connect;
mod domains;
mod exact;
mod forbidden;
mod groups;
mod history;
mod idle;
mod kinds;
pub mod leaves;
mod limits;
mod losses;
mod mqtt;
mod neighbours;
mod once;
mod order;
mod refusals;
mod servers;
mod streams;
mod versions;
mod writes;
