//! HTTP requests to a rhio.

use std::time::Duration;

/// Request timeout.
const DEADLINE: Duration = Duration::from_secs(20);

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Its status.
    pub status: u16,
    /// Its headers, names in lower case.
    pub headers: Vec<(String, String)>,
    /// Its body.
    pub body: String,
}

impl Answer {
    /// A header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The body as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{e} in {:?}", self.body))
    }
}

pub(super) async fn send(method: &str, url: &str, token: Option<&str>, body: &str) -> Option<Answer> {
    rhio_tls::install_provider();
    // Plain HTTP needs no root certificates, and loading them takes longer than the request.
    let client = reqwest::Client::builder().timeout(DEADLINE).no_proxy().tls_certs_only([]).build().expect("a client");
    let request = client.request(method.parse().expect("an HTTP method"), url).body(body.to_owned());
    let answer = token.into_iter().fold(request, reqwest::RequestBuilder::bearer_auth).send().await.ok()?;
    let headers = answer.headers().iter();
    let headers = headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap_or_default().to_owned()));
    let (status, headers) = (answer.status().as_u16(), headers.collect());
    Some(Answer { status, headers, body: answer.text().await.ok()? })
}
