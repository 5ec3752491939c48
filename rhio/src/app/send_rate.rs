//! Applies `network.max_rate` and `network.rate_schedule` to the endpoint.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_config::{Config, RateInEffect, RateSchedule};
use rhio_net::endpoint::Network;
use tracing::info;

use crate::status::overview::Overview;

/// How often the wall clock is read. A sleep until the next window would miss a stepped clock or a suspended host.
const INTERVAL: Duration = Duration::from_secs(1);

pub struct SendRate {
    network: Network,
    overview: Arc<Overview>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    max_rate: Option<u64>,
    schedule: RateSchedule,
    applied: RateInEffect,
}

impl SendRate {
    /// The configured rate is in effect when this returns.
    pub fn new(network: Network, overview: Arc<Overview>, config: &Config) -> Arc<Self> {
        let rate = Self { network, overview, state: Mutex::default() };
        rate.configure(config);
        Arc::new(rate)
    }

    pub fn configure(&self, config: &Config) {
        let mut state = self.state.lock();
        state.max_rate = config.network.max_rate;
        state.schedule = config.network.rate_schedule.clone();
        self.apply(&mut state);
    }

    /// Follows the schedule until it is cancelled.
    pub async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.apply(&mut self.state.lock());
        }
    }

    fn apply(&self, state: &mut State) {
        let rate = state.schedule.rate_at(SystemTime::now(), state.max_rate);
        self.network.set_max_rate(rate.max_rate);
        self.overview.set_rate(rate);
        if std::mem::replace(&mut state.applied, rate) != rate {
            let limit = rate.max_rate.map_or_else(|| "unlimited".to_owned(), |bytes| format!("{}kbit/s", bytes / 125));
            let key = rate.window.map_or_else(|| "max_rate".to_owned(), |index| format!("rate_schedule[{index}]"));
            info!(code = "send_rate_changed", limit, key, "send rate limit changed");
        }
    }
}
