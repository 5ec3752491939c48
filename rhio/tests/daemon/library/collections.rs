//! Collections through the tunnel that the command line opens over NATS.

use bytes::Bytes;
use common::{SOON, ha};
use rhio::cli::client::{NodeClient, Target};
use rhio_config::{Config, Overrides};
use testkit::{Cluster, eventually};

const TOKEN: &str = "sesame-0123456789";
const USERS: &str = "/api/v1/collections/users";

#[tokio::test]
async fn the_tunnel_passes_idempotency_keys_and_conditions() {
    let mut cluster = Cluster::new("a").await;
    let users = "{ name: users, members: [], resolve: { visits: sum } }";
    cluster.rhio.config.extra = format!("api: {{ token: {TOKEN} }}\ncollections: [{users}]\n");
    let mut site = ha::Site::new(cluster, 2).await;
    site.start().await;
    let leader = &site.replicas[site.leader().await];
    let ids = format!("{USERS}/ids");
    eventually!(SOON, "the collection", leader.request("GET", &ids, Some(TOKEN), "").await.status == 200);

    let overrides = Overrides { config: Some(leader.config_path()), ..Overrides::default() };
    let config = rhio_config::load_from(&overrides, &Default::default(), leader.folder()).unwrap().config;
    let config = Config { private_key_path: leader.key_path(), ..config };
    let tunnel = NodeClient::new(config.clone(), Target { url: None, nats: true }).transport().await.unwrap();
    let patch = async |header: (&str, &str)| {
        let request = axum::http::Request::patch(format!("{USERS}/entities/cli")).header(header.0, header.1);
        let response = tunnel.send(request.body(Bytes::from(r#"{"add": {"visits": 1}}"#).into()).unwrap()).await;
        response.map(|response| (response.status().as_u16(), response.headers().get("etag").cloned())).unwrap()
    };
    let (status, version) = patch(("idempotency-key", "k")).await;
    assert_eq!((status, &patch(("idempotency-key", "k")).await.1), (201, &version));
    let current = ("if-match", version.as_ref().unwrap().to_str().unwrap());
    assert_eq!([patch(current).await.0, patch(current).await.0], [200, 412]);
    site.finish().await;
}
