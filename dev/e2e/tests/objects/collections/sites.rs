//! Sites that know each other by name, with an API token, partitions and JSON requests.

#![allow(dead_code, reason = "each test uses a part of the fixture")]

use std::ops::{Deref, DerefMut};

use common::SOON;
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Answer, Cluster, eventually};

/// Every site's `api.token`.
pub const TOKEN: &str = "sesame-0123456789";

/// A NATS server and a rhio, with folders as buckets. `site.rhio.kill()` and `site.start()` crash and restart it.
pub struct Site {
    pub cluster: Cluster,
    /// The entries of `nodes`: all other sites.
    pub nodes: Vec<Value>,
    network_id: String,
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

/// Sites that list each other in `nodes`. Their NATS servers run; their rhios do not.
pub async fn sites<const N: usize>(names: [&str; N]) -> [Site; N] {
    let clusters = join_all(names.map(Cluster::with_folder)).await;
    let node = |cluster: &Cluster| {
        let rhio = &cluster.rhio;
        json!({"name": rhio.name(), "public_key": rhio.public_key(), "endpoints": [rhio.endpoint()]})
    };
    let nodes: Vec<Value> = clusters.iter().map(node).collect();
    let site = |mut cluster: Cluster| {
        common::expect_departures(&mut cluster);
        let nodes = nodes.iter().filter(|node| node["name"] != cluster.rhio.name()).cloned().collect();
        let mut site = Site { network_id: cluster.rhio.config.network_id.clone(), cluster, nodes };
        site.configure(json!({}));
        site
    };
    clusters.into_iter().map(site).collect::<Vec<_>>().try_into().ok().unwrap()
}

/// Running sites that share one collection, such as `json!({"name": "users", "resolve": {"visits": "sum"}})`.
pub async fn sharing<const N: usize>(names: [&str; N], mut collection: Value) -> [Site; N] {
    collection["members"] = json!(names[..]);
    let mut sites = sites(names).await;
    sites.iter_mut().for_each(|site| site.configure(json!({"collections": [collection]})));
    start(&mut sites).await;
    sites
}

/// Starts all at once, and waits until their collections can be used.
pub async fn start(sites: &mut [Site]) {
    join_all(sites.iter_mut().map(Site::start)).await;
}

/// Stops all in order, and fails the test if a log has a warning that was not allowed.
pub async fn finish(sites: impl IntoIterator<Item = Site>) {
    // The rest of a site must outlast its rhio.
    let finish = async |site: Site| site.cluster.rhio.finish().await;
    join_all(sites.into_iter().map(finish)).await;
}

impl Site {
    /// Sets top-level keys such as `collections` and `validation`, in place of those of an earlier call. A running rhio
    /// is reloaded.
    pub fn configure(&mut self, mut keys: Value) {
        keys["name"] = json!(self.rhio.name());
        keys["api"] = json!({"token": TOKEN});
        keys["nodes"] = json!(self.nodes);
        let lines: Vec<_> = keys.as_object().unwrap().iter().map(|(key, value)| format!("{key}: {value}")).collect();
        self.rhio.rewrite_config(|config| config.extra = lines.join("\n"));
        if self.rhio.is_running() {
            self.rhio.reload();
        }
    }

    /// Starts the rhio, and waits until none of its collections is starting or rebuilding.
    pub async fn start(&mut self) {
        self.rhio.start().await;
        eventually!(SOON, format!("the collections of {}", self.rhio.name()), {
            let status = self.status().await;
            let mut collections = status["collections"].as_array().into_iter().flatten();
            let is_busy = collections.any(|one| one["state"] == "starting" || one["state"] == "rebuilding");
            if is_busy { Err(status["collections"].clone()) } else { Ok(()) }
        });
    }

    /// Cuts this site off from all others. It restarts with its own `network_id`: peers get around a UDP proxy.
    pub async fn isolate(&mut self) {
        self.restart_in(format!("{}-{}", self.network_id, self.rhio.name())).await;
    }

    /// Ends the partition, with another restart.
    pub async fn rejoin(&mut self) {
        self.restart_in(self.network_id.clone()).await;
    }

    async fn restart_in(&mut self, network_id: String) {
        if self.rhio.is_running() {
            self.rhio.terminate().await;
        }
        self.rhio.config.network_id = network_id;
        self.start().await;
    }

    /// Sends a request with the token to a path below `/api/v1`. `Value::Null` is no body.
    pub async fn send(&self, method: &str, path: &str, body: Value) -> Answer {
        self.send_with(method, path, &[], body).await
    }

    /// Like `send`, with extra headers.
    pub async fn send_with(&self, method: &str, path: &str, headers: &[(&str, &str)], body: Value) -> Answer {
        let response = try_send(&self.rhio.http_url(), method, path, headers, body).await;
        response.unwrap_or_else(|| panic!("no response from {} to {method} {path}", self.rhio.name()))
    }

    /// Sends a request that must succeed. Returns the response's JSON, or null if it is empty.
    pub async fn ok(&self, method: &str, path: &str, body: Value) -> Value {
        let response = self.send(method, path, body).await;
        assert!((200..300).contains(&response.status), "{method} {path}: {} {}", response.status, response.body);
        if response.body.is_empty() { Value::Null } else { response.json() }
    }

    /// Sends JSON Lines to a collection.
    pub async fn batch(&self, collection: &str, lines: String) -> Answer {
        self.rhio.request("POST", &format!("/api/v1/collections/{collection}/batch"), Some(TOKEN), &lines).await
    }

    /// The JSON at a path below `/api/v1`.
    pub async fn get(&self, path: &str) -> Value {
        self.ok("GET", path, Value::Null).await
    }

    pub async fn status(&self) -> Value {
        self.get("/status").await
    }

    /// Waits until the JSON at a path below `/api/v1` meets a condition, and returns it.
    pub async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually!(SOON, format!("{path} at {}", self.rhio.name()), {
            let response = self.send("GET", path, Value::Null).await;
            if response.status == 200 && condition(&response.json()) { Ok(response.json()) } else { Err(response.body) }
        })
    }

    /// Waits until an entity has exactly these resolved properties.
    pub async fn wait_for_entity(&self, collection: &str, id: &str, properties: Value) {
        let path = format!("/collections/{collection}/entities/{id}");
        self.wait_for(&path, |entity| entity["properties"] == properties).await;
    }
}

/// Sends a request to a rhio that may be down, by its `http_url`. `None` when no response arrives.
pub async fn try_send(url: &str, method: &str, path: &str, headers: &[(&str, &str)], body: Value) -> Option<Answer> {
    rhio_tls::install_provider();
    let client = reqwest::Client::builder().timeout(SOON).no_proxy().tls_certs_only([]).build().unwrap();
    let mut request = client.request(method.parse().unwrap(), format!("{url}/api/v1{path}")).bearer_auth(TOKEN);
    if !body.is_null() {
        request = request.body(body.to_string());
        if headers.iter().all(|(name, _)| *name != "content-type") {
            request = request.header("content-type", "application/json");
        }
    }
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let response = request.send().await.ok()?;
    let headers = response.headers().iter();
    let headers = headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap_or_default().to_owned()));
    let (status, headers) = (response.status().as_u16(), headers.collect());
    Some(Answer { status, headers, body: response.text().await.ok()? })
}
