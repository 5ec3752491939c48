//! A metered edge that reaches its hub through a relay.

use std::time::Duration;

use tempfile::TempDir;
use testkit::wan::{Line, Nat, Wan};
use testkit::{Cluster, eventually};

use super::SOON;
use super::relays::{DIRECT, Relay, apart, meet_at, peer_path, set_network};

/// Covers the first address discovery, and delayed receipts.
const SETTLE: Duration = Duration::from_secs(60);

/// The hub at site 0 has a stream for the edge at site 1.
struct Sites {
    hub: Cluster,
    edge: Cluster,
    _relay: Relay,
    _folder: TempDir,
}

impl Sites {
    async fn start(wan: &Wan) -> Self {
        Self::with_hub(wan, "metered: false").await
    }

    async fn with_hub(wan: &Wan, hub_setting: &str) -> Self {
        let folder = TempDir::new().unwrap();
        let (mut hub, mut edge) = apart(wan, folder.path()).await;
        wan.set_all(Line::new(25, 100_000_000));
        let mut relay = Relay::new(wan.site(2), &[&hub, &edge]);
        meet_at([&mut hub, &mut edge], &[&relay], folder.path());
        set_network(&mut hub, hub_setting);
        set_network(&mut edge, "metered: true");
        relay.rhio.start().await;
        common::start(&mut hub, &mut edge).await;
        let sites = Self { hub, edge, _relay: relay, _folder: folder };
        sites.replicate(SOON).await;
        sites
    }

    async fn replicate(&self, within: Duration) {
        common::publish(&self.hub, "s.x", &[], "reading").await;
        self.hub.check("S", "s.>", &self.edge, "S").await.until_clean(within).await.assert_clean();
    }

    /// Allows the edge's UDP once its first address discovery has failed.
    async fn allow_udp_later(&self, wan: &Wan) {
        // Elapsed time is the subject.
        tokio::time::sleep(SETTLE).await;
        assert_eq!(peer_path(&self.edge).await.0, "relayed");
        wan.site(1).set_udp(true);
    }

    async fn wait_for_direct_path(self, within: Duration) {
        eventually!(within, "a direct path", peer_path(&self.edge).await.0 == "direct");
        self.replicate(SOON).await;
        common::finish(self.hub, self.edge).await;
    }
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_metered_node_finds_a_direct_path_between_ordinary_nats() {
    let wan = Wan::new(3);
    wan.site(0).set_nat(Some(Nat::Steady));
    wan.site(1).set_nat(Some(Nat::Steady));
    Sites::start(&wan).await.wait_for_direct_path(DIRECT).await;
}

mod release {
    use std::time::UNIX_EPOCH;

    use super::super::metered::rate_of;
    use super::*;

    const COUNTED: Duration = Duration::from_secs(180);
    /// Address discovery runs at each multiple of it on the wall clock.
    const DISCOVERY_PERIOD: Duration = Duration::from_secs(50 * 60);

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn a_metered_node_finds_a_direct_path_once_udp_is_allowed() {
        let wan = Wan::new(3);
        wan.site(1).set_nat(Some(Nat::Steady));
        wan.site(1).set_udp(false);
        let sites = Sites::start(&wan).await;
        sites.allow_udp_later(&wan).await;
        sites.wait_for_direct_path(DIRECT).await;
    }

    /// The time until a count can start that has no address discovery. The benchmark counts a whole period, with one.
    fn until_idle() -> Duration {
        let period = DISCOVERY_PERIOD.as_secs();
        let until_discovery = Duration::from_secs(period - UNIX_EPOCH.elapsed().unwrap().as_secs() % period);
        let end_of_count = SETTLE + COUNTED + Duration::from_secs(5);
        if until_discovery > end_of_count { SETTLE } else { until_discovery + SETTLE }
    }

    async fn idle_link(wan: &Wan) {
        let sites = Sites::start(wan).await;
        let sent = || [0, 2].map(|site| wan.carried(1, site).sent_bytes + wan.carried(site, 1).bytes).iter().sum();
        rate_of(sent, until_idle()).await;
        let connects = common::counted(&sites.edge, "rhio_peer_connects_total").await;
        let rate = rate_of(sent, COUNTED).await;
        println!("idle: {rate:.1} bytes per second");
        assert!(rate < 96.0, "{rate} bytes per second exceed 250 MB a month");
        // Less than a keep-alive interval.
        sites.replicate(Duration::from_secs(5)).await;
        assert_eq!(common::counted(&sites.edge, "rhio_peer_connects_total").await, connects);
        assert_eq!(peer_path(&sites.edge).await.0, "relayed");
        common::finish(sites.hub, sites.edge).await;
    }

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn an_idle_link_between_symmetric_nats_stays_within_its_budget() {
        let wan = Wan::new(3);
        wan.site(0).set_nat(Some(Nat::Symmetric));
        wan.site(1).set_nat(Some(Nat::Symmetric));
        idle_link(&wan).await;
    }

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn an_idle_link_without_udp_stays_within_its_budget() {
        let wan = Wan::new(3);
        wan.site(1).set_udp(false);
        idle_link(&wan).await;
    }
}

/// Between two NATs, a direct path needs the next address discovery: `make test-one T=within_an_hour`
mod manual {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    async fn rediscover(hub_setting: &str) {
        let wan = Wan::new(3);
        wan.site(0).set_nat(Some(Nat::Steady));
        wan.site(1).set_nat(Some(Nat::Steady));
        wan.site(1).set_udp(false);
        let sites = Sites::with_hub(&wan, hub_setting).await;
        sites.allow_udp_later(&wan).await;
        sites.wait_for_direct_path(HOUR).await;
    }

    #[tokio::test]
    #[ignore = "takes up to an hour"]
    async fn a_metered_edge_finds_a_direct_path_within_an_hour() {
        rediscover("metered: false").await;
    }

    #[tokio::test]
    #[ignore = "takes up to an hour"]
    async fn two_metered_nodes_find_a_direct_path_within_an_hour() {
        rediscover("metered: true").await;
    }
}
