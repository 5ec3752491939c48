//! Addresses as an operator writes them.

use std::net::{IpAddr, Ipv6Addr};

use rhio_core::settings::address::parse_host_port;
use rhio_core::settings::net::{DEFAULT_BIND_PORT, NodeEndpoint};

/// Reads the address of a node: `host` or `host:port`.
pub fn parse_node_endpoint(text: &str) -> Result<NodeEndpoint, String> {
    if text.contains("://") {
        return Err("has a URL scheme, which a peer address (QUIC over UDP) does not take".into());
    }
    let (host, port) = parse_host_port(text, DEFAULT_BIND_PORT)?;
    Ok(NodeEndpoint { host, port })
}

/// Parses `bind_address`. `::` means all addresses of both families, as it does for HTTP.
pub(super) fn bind_address(text: &str) -> Result<Option<IpAddr>, &'static str> {
    let address = text.parse::<IpAddr>().map_err(|_| "is not an IP address without a port")?.to_canonical();
    if address.is_multicast() || matches!(address, IpAddr::V4(v4) if v4.is_broadcast()) {
        return Err("is not a unicast address");
    }
    Ok((address != Ipv6Addr::UNSPECIFIED).then_some(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_addresses_default_to_the_nodes_port() {
        let show = |text: &str| parse_node_endpoint(text).unwrap().to_string();
        assert_eq!(show("rhio.example.org"), "rhio.example.org:9102");
        assert_eq!(show("rhio.example.org.:1"), "rhio.example.org.:1");
        assert_eq!(show("192.168.178.100:9102"), "192.168.178.100:9102");
        assert_eq!(show("[2a02::1]:9103"), "[2a02::1]:9103");
        assert!(parse_node_endpoint("https://x").is_err());
    }
}
