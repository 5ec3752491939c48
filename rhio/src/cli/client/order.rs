//! The order in which each kind of request tries the transports. No IO.

use clap::Args;
use rhio_config::Config;

/// How a command reaches the daemon.
#[derive(Clone, Debug, Default, Args)]
pub struct Target {
    /// Use HTTP with the node at this address
    #[arg(long, value_name = "URL", conflicts_with = "nats", global = true)]
    pub url: Option<String>,

    /// Use NATS only
    #[arg(long, global = true)]
    pub nats: bool,
}

#[derive(Clone, Copy)]
pub enum Via {
    Nats,
    /// The configured HTTP port on this machine.
    Http,
    /// The same port, only if a token is configured.
    HttpWithToken,
    /// The same port, only if no token is configured.
    HttpWithoutToken,
}

/// Operators' commands.
pub const COMMANDS: &[Via] = &[Via::Nats, Via::HttpWithToken];
/// The status, and the listing of peers.
pub const STATUS: &[Via] = &[Via::Http, Via::Nats];
/// Other HTTP routes, which NATS carries through the tunnel. Without a token, the local port still serves the public ones.
pub const ROUTES: &[Via] = &[Via::HttpWithToken, Via::Nats, Via::HttpWithoutToken];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    Url(&'a str),
    LocalHttp,
    Nats,
}

/// The entries of `order` that the flags and the configuration allow.
pub fn steps<'a>(order: &[Via], target: &'a Target, config: &Config) -> Vec<Step<'a>> {
    if let Some(url) = &target.url {
        return vec![Step::Url(url)];
    }
    let http = (!target.nats && config.http_bind_port != 0).then_some(Step::LocalHttp);
    let has_token = config.api_token.is_some();
    let step = |via: &Via| match via {
        Via::Nats => Some(Step::Nats),
        Via::Http => http,
        Via::HttpWithToken => http.filter(|_| has_token),
        Via::HttpWithoutToken => http.filter(|_| !has_token),
    };
    order.iter().filter_map(step).collect()
}

#[cfg(test)]
mod tests {
    use rhio_config::Secret;

    use super::Step::{LocalHttp, Nats, Url};
    use super::*;

    #[test]
    fn the_token_decides_whether_and_when_http_is_tried() {
        let target = Target::default();
        let without = Config::default();
        let with = Config { api_token: Some(Secret::new("token")), ..Config::default() };
        assert_eq!(steps(COMMANDS, &target, &with), [Nats, LocalHttp]);
        assert_eq!(steps(COMMANDS, &target, &without), [Nats]);
        assert_eq!(steps(ROUTES, &target, &with), [LocalHttp, Nats]);
        assert_eq!(steps(ROUTES, &target, &without), [Nats, LocalHttp]);
        assert_eq!(steps(STATUS, &target, &without), [LocalHttp, Nats]);
    }

    #[test]
    fn a_flag_or_a_disabled_port_leaves_one_transport() {
        let config = Config::default();
        let no_port = Config { http_bind_port: 0, ..Config::default() };
        for order in [COMMANDS, STATUS, ROUTES] {
            assert_eq!(steps(order, &Target { url: Some("h:1".into()), nats: false }, &config), [Url("h:1")]);
            assert_eq!(steps(order, &Target { url: None, nats: true }, &config), [Nats]);
            assert_eq!(steps(order, &Target::default(), &no_port), [Nats]);
        }
    }
}
