//! The rate schedule and the proxy URL in the configuration.

use std::time::{Duration, UNIX_EPOCH};

use rhio_config::{Config, ConfigError, Files, Proxy};
use serde_json::{Map, Value, json};

fn load(network: Value) -> Result<Config, ConfigError> {
    rhio_config::load_detached(&json!({"network": network}).to_string(), Files::new())
}

/// The input is a window's values, one on each line. A window that is accepted has a usable rate, and in UTC it repeats
/// every week.
pub fn rate_schedule(input: &[u8]) {
    const WEEK: u64 = 7 * 86_400;
    let text = String::from_utf8_lossy(input);
    let values = ["max_rate", "days", "from", "to", "time_zone"].into_iter().zip(text.lines());
    let window: Map<String, Value> = values.map(|(key, value)| (key.to_owned(), value.into())).collect();
    let is_utc = !window.contains_key("time_zone");
    let Ok(config) = load(json!({"rate_schedule": [window]})) else { return };
    let rate_at = |seconds| config.network.rate_schedule.rate_at(UNIX_EPOCH + Duration::from_secs(seconds), None);
    for seconds in (1_800_000_000..1_800_000_000 + WEEK).step_by(7001) {
        let rate = rate_at(seconds);
        assert!(rate.max_rate.is_none_or(|bytes| bytes >= 8000 && rate.window == Some(0)), "{rate:?}");
        assert!(!is_utc || rate == rate_at(seconds + WEEK));
    }
}

pub fn windows() -> Vec<Vec<u8>> {
    [
        "1Mbit/s\nmon-fri\n08:00\n18:00\nEurope/Berlin",
        "unlimited\nfri-mon, Wednesday\n22:00\n6:00",
        "2MB/s\nsat\n0:00\n24:00",
    ]
    .map(Vec::from)
    .into()
}

/// A URL that is accepted reads back, and no password is shown, whatever follows it.
pub fn proxy(input: &[u8]) {
    // Not in any seed, so that no mutation puts it into the host.
    const PASSWORD: &str = "hunter2-sesame";
    let text = String::from_utf8_lossy(input);
    if let Ok(Proxy::Url(url)) = load(json!({"proxy": text})).map(|config| config.network.proxy) {
        assert_eq!(load(json!({"proxy": url.expose()})).unwrap().network.proxy, Proxy::Url(url));
    }
    let shown = match load(json!({"proxy": format!("http://me:{PASSWORD}{text}")})) {
        Ok(config) => format!("{:?} {:?}", config.network, config.network.proxy.without_credentials()),
        Err(error) => error.to_string(),
    };
    assert!(!shown.contains(PASSWORD), "{shown}");
}

pub fn proxies() -> Vec<Vec<u8>> {
    ["none", "http://proxy.example.org:3128", "https://me:p%40ss@[::1]/", "@proxy:3128", "#/?@proxy"]
        .map(Vec::from)
        .into()
}
