//! With `ha.enabled`, several processes (replicas) share one node's key, and elect a leader through a lease in NATS. This
//! builds the record that identifies this process in that lease.

use std::fs;

use rhio_config::Config;
use rhio_nats::lease::Record;

/// This process's lease record, before its first term. `port` is the UDP port that it has bound.
pub fn record(port: u16) -> Record {
    let replica_id = format!("{:032x}", fastrand::u128(..));
    let host = read("/proc/sys/kernel/hostname").unwrap_or_else(|| replica_id[..8].to_owned());
    // Replicas on one host differ by port.
    let replica = if port == Config::default().bind_port { host } else { format!("{host}:{port}") };
    Record { replica_id, replica, socket_id: socket_id(port).unwrap_or_default(), ..Record::default() }
}

/// Equal for replicas of one build that have the same peers, publications, subscriptions and collections.
pub fn digest(config: &Config) -> String {
    let entries = (config.desired(), &config.collections, &config.validation);
    blake3::hash(format!("{entries:?}").as_bytes()).to_hex()[..16].to_owned()
}

/// Equal only for processes that cannot have their port at the same time. It lets a restarted process skip its predecessor's
/// lease.
fn socket_id(port: u16) -> Option<String> {
    let boot = read("/proc/sys/kernel/random/boot_id")?;
    let namespace = fs::read_link("/proc/self/ns/net").ok()?;
    // Clones of one virtual machine's snapshot share the boot id.
    let host = read("/proc/sys/kernel/hostname")?;
    let hash = blake3::hash(format!("{boot} {host} {} {port}", namespace.display()).as_bytes());
    Some(hash.to_hex()[..32].to_owned())
}

fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}
