//! How JetStream behaves, as far as both the NATS layer and the rules of streams need to know it.

pub mod burst;
pub mod capabilities;
pub mod delivery_order;
pub mod gaps;
pub mod last_value;
pub mod outgoing;
pub mod sharing;
pub mod source;
pub mod tally;
