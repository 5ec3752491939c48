//! Operating a node, and the network between nodes.

mod links;
mod operate;
mod peers;
