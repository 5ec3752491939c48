//! Processes and servers crash during object transfers. Afterwards the buckets are equal, nothing is left behind, and
//! no stored content was fetched again.

mod faulty_servers;
mod points;
mod servers;
mod support;
