//! A scripted HTTP server on loopback that records its requests.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The request line, the headers with lower-case names, and the body.
#[derive(Clone, Debug)]
pub struct Request {
    pub line: String,
    pub headers: String,
    pub body: String,
}

impl Request {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// A status, extra headers that each end with `\r\n`, and a body. A NUL in it is sent as 0xff, which is invalid UTF-8.
pub type Response = (u16, String, String);

type Rule = Box<dyn Fn(&Request) -> Response + Send + Sync>;

pub struct FakeServer {
    port: u16,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl FakeServer {
    pub async fn start(rule: impl Fn(&Request) -> Response + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let (rule, requests): (Rule, Arc<Mutex<Vec<Request>>>) = (Box::new(rule), Arc::default());
        let seen = Arc::clone(&requests);
        tokio::spawn(async move {
            // One request per connection, served sequentially.
            while let Ok((mut client, _)) = listener.accept().await {
                let Some(request) = read(&mut client).await else { continue };
                let (status, headers, body) = rule(&request);
                seen.lock().push(request.clone());
                let length = body.len();
                let body = if request.line.starts_with("HEAD") { String::new() } else { body };
                let length = if headers.to_ascii_lowercase().contains("content-length") {
                    String::new()
                } else {
                    format!("Content-Length: {length}\r\n")
                };
                let response = format!("HTTP/1.1 {status} Test\r\n{headers}{length}Connection: close\r\n\r\n{body}");
                let response: Vec<u8> = response.bytes().map(|byte| if byte == 0 { 0xff } else { byte }).collect();
                let _ = client.write_all(&response).await;
                let _ = client.shutdown().await;
            }
        });
        Self { port, requests }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().clone()
    }
}

async fn read(client: &mut TcpStream) -> Option<Request> {
    let mut bytes = Vec::new();
    let end = loop {
        if client.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
    };
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let (line, headers) = head.split_once("\r\n")?;
    let lower = |line: &str| match line.split_once(':') {
        Some((name, value)) => format!("{}:{value}", name.to_ascii_lowercase()),
        None => line.to_owned(),
    };
    let headers = headers.lines().map(lower).collect::<Vec<_>>().join("\n");
    let request = Request { line: line.to_owned(), headers, body: String::new() };
    let length = request.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    while bytes.len() < end + length {
        if client.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    }
    Some(Request { body: String::from_utf8_lossy(&bytes[end..]).into_owned(), ..request })
}
