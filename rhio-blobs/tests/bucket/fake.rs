//! A server on loopback that answers as a test wants, and remembers what it was asked.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A request: its first line, its headers in lower case, and its body.
#[derive(Clone, Debug)]
pub struct Asked {
    pub line: String,
    pub headers: String,
    pub body: String,
}

impl Asked {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// What it answers: a status, further headers that end with `\r\n`, and a body, in which a zero stands for a byte that no text
/// has.
pub type Answer = (u16, String, String);

type Rule = Box<dyn Fn(&Asked) -> Answer + Send + Sync>;

pub struct Fake {
    port: u16,
    asked: Arc<Mutex<Vec<Asked>>>,
}

impl Fake {
    pub async fn start(rule: impl Fn(&Asked) -> Answer + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let (rule, asked): (Rule, Arc<Mutex<Vec<Asked>>>) = (Box::new(rule), Arc::default());
        let seen = Arc::clone(&asked);
        tokio::spawn(async move {
            // One request a connection, one after the other.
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
                let answer = format!("HTTP/1.1 {status} Test\r\n{headers}{length}Connection: close\r\n\r\n{body}");
                let answer: Vec<u8> = answer.bytes().map(|byte| if byte == 0 { 0xff } else { byte }).collect();
                let _ = client.write_all(&answer).await;
                let _ = client.shutdown().await;
            }
        });
        Self { port, asked }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn asked(&self) -> Vec<Asked> {
        self.asked.lock().clone()
    }
}

async fn read(client: &mut TcpStream) -> Option<Asked> {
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
    let asked = Asked { line: line.to_owned(), headers, body: String::new() };
    let length = asked.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    while bytes.len() < end + length {
        if client.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    }
    Some(Asked { body: String::from_utf8_lossy(&bytes[end..]).into_owned(), ..asked })
}
