//! A buffered HTTP response that a test builds or rewrites.

use testkit::Headers;

/// A response of the server, or one that stands in for it.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// Names are in lower case. `content-length` follows the body, except in a response to HEAD. With
    /// `transfer-encoding: chunked` there is none.
    pub headers: Headers,
    pub body: Vec<u8>,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Headers::new(), body: body.into() }
    }

    /// An S3 error document with this code.
    pub fn error(status: u16, code: &str) -> Self {
        let body =
            format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>As the test wants.</Message></Error>");
        Self::new(status, body).with("content-type", "application/xml")
    }

    /// Sets a header.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.headers.insert(name.to_ascii_lowercase(), value.to_owned());
        self
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Replaces the text of every XML element of this name.
    pub fn set_elements(&mut self, name: &str, value: &str) {
        let (open, close) = (format!("<{name}>"), format!("</{name}>"));
        let text = self.text();
        let (mut rest, mut body) = (text.as_str(), String::new());
        while let Some((before, after)) = rest.split_once(&open) {
            body.extend([before, &open, value, &close]);
            rest = after.split_once(&close).expect("a closing tag").1;
        }
        self.body = (body + rest).into_bytes();
    }

    /// Parses everything that a server sent before it closed the connection.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let (head, body) = split(bytes, b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(head);
        let mut lines = head.split("\r\n");
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        let mut headers = parse_headers(lines);
        headers.remove("connection");
        let chunked = headers.remove("transfer-encoding").is_some() && !body.is_empty();
        Some(Self { status, headers, body: if chunked { unchunk(body)? } else { body.to_vec() } })
    }

    pub(super) fn encode(mut self, method: &str) -> Vec<u8> {
        if self.headers.contains_key("transfer-encoding") {
            self.headers.remove("content-length");
            let end = if self.body.is_empty() { "\r\n" } else { "\r\n0\r\n\r\n" };
            self.body = [format!("{:x}\r\n", self.body.len()).as_bytes(), &self.body, end.as_bytes()].concat();
        } else if method != "HEAD" || !self.headers.contains_key("content-length") {
            self.headers.insert("content-length".into(), self.body.len().to_string());
        }
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let mut bytes = format!("HTTP/1.1 {} Test\r\n{headers}connection: close\r\n\r\n", self.status).into_bytes();
        if method != "HEAD" {
            bytes.append(&mut self.body);
        }
        bytes
    }
}

pub(super) fn parse_headers<'a>(lines: impl Iterator<Item = &'a str>) -> Headers {
    let pairs = lines.filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned())).collect()
}

fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}

fn unchunk(mut chunks: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let (size, rest) = split(chunks, b"\r\n")?;
        let size = usize::from_str_radix(str::from_utf8(size).ok()?, 16).ok()?;
        if size == 0 {
            return Some(body);
        }
        body.extend_from_slice(rest.get(..size)?);
        chunks = rest.get(size + 2..)?;
    }
}
