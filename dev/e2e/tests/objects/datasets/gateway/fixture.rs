//! An author, a light node with a gateway, and requests to it.

use common::buckets::{Kind, cluster, keys};
use common::{SOON, expect_departures};
use reqwest::{Client, Response};
use testkit::gateway::{Gateway, Listing, Method};
use testkit::{Cluster, eventually};

/// The author's bucket `out`, which the light node serves as `lake`.
pub struct Lake {
    pub author: Cluster,
    pub light: Cluster,
    pub gateway: Gateway,
}

impl Lake {
    /// Neither node runs yet.
    pub async fn new(kind: Kind) -> Self {
        let (mut author, mut light) = tokio::join!(cluster("author", kind), Cluster::new("light"));
        testkit::link(&mut author, &mut light);
        expect_departures(&mut author);
        expect_departures(&mut light);
        author.create_bucket("out").await;
        author.publish_bucket("out");
        let key = author.rhio.public_key();
        light.rhio.config.extra =
            format!("subscribe: {{ s3_buckets: [{{ public_key: '{key}', remote_bucket: out, fetch: on_demand }}] }}");
        let gateway = Gateway::configure(&mut light, &[("lake", &format!("{key}/out"))]);
        Self { author, light, gateway }
    }

    /// Starts both nodes, and waits for the catalog.
    pub async fn start(&mut self) {
        common::start(&mut self.author, &mut self.light).await;
        self.wait_for_catalog().await;
    }

    /// Waits until the gateway lists exactly the keys in the author's bucket.
    pub async fn wait_for_catalog(&self) {
        let expected = keys(&self.author, "out").await;
        eventually!(SOON, "the gateway to list every key", {
            let response = self.request(Method::Get, "lake", &[]).await;
            let (status, xml) = (response.status(), response.text().await.unwrap());
            if status == 200 && Listing::parse(&xml).names() == expected { Ok(()) } else { Err(xml) }
        });
    }

    pub async fn request(&self, method: Method, path: &str, query: &[(&str, &str)]) -> Response {
        send(method, &self.gateway.presign(method, path, query), &[]).await.unwrap()
    }

    pub async fn get(&self, key: &str, headers: &[(&str, &str)]) -> Response {
        send(Method::Get, &self.gateway.presign_get("lake", key), headers).await.unwrap()
    }

    pub async fn finish(self) {
        common::finish(self.author, self.light).await;
    }
}

pub async fn send(method: Method, url: &str, headers: &[(&str, &str)]) -> reqwest::Result<Response> {
    rhio_tls::install_provider();
    // The gateway's own timeout comes first.
    let client = Client::builder().timeout(SOON * 3).no_proxy().tls_certs_only([]).build().unwrap();
    let request = client.request(method.to_str().parse().unwrap(), url);
    headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)).send().await
}

/// The raw contents of each XML element with this name.
pub fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let end = format!("</{name}>");
    xml.split(&format!("<{name}>")).skip(1).map(|rest| rest.split_once(&end).unwrap().0).collect()
}

pub async fn assert_body(response: Response, status: u16, expected: &[u8]) {
    let (actual, body) = (response.status(), response.bytes().await.unwrap());
    assert_eq!(actual, status, "{:.500}", String::from_utf8_lossy(&body));
    assert!(body[..] == *expected, "got {} bytes that differ from the {} expected", body.len(), expected.len());
}

pub async fn assert_error(response: Response, status: u16, code: &str) {
    assert!(response.headers().contains_key("x-amz-request-id"));
    let (actual, xml) = (response.status(), response.text().await.unwrap());
    assert!(
        actual == status && xml.contains(&format!("<Code>{code}</Code>")),
        "expected {code}, got {actual}: {xml:.500}"
    );
}
