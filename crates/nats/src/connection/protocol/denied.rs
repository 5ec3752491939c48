//! Parses permissions violations, a kind of `-ERR` after which the server keeps the connection open.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Publish,
    /// Using the subject as a reply subject.
    Reply,
    Subscribe,
}

/// A permissions violation. The server drops the operation and continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    pub operation: Operation,
    pub subject: Vec<u8>,
    /// The server's error message.
    pub text: String,
}

impl Denied {
    /// Whether it is about deleting a consumer, which expires a minute later anyway.
    pub(crate) fn is_consumer_delete(&self) -> bool {
        memchr::memmem::find(&self.subject, b".CONSUMER.DELETE.").is_some()
    }

    /// Parses the text of an `-ERR`; `None` for any other error, which closes the connection.
    pub fn read(text: &[u8]) -> Option<Self> {
        const PREFIXES: [(&[u8], Operation); 3] = [
            (b"permissions violation for publish with reply of ", Operation::Reply),
            (b"permissions violation for publish to ", Operation::Publish),
            (b"permissions violation for subscription to ", Operation::Subscribe),
        ];
        PREFIXES.into_iter().find_map(|(prefix, operation)| {
            let (start, rest) = text.split_at_checked(prefix.len())?;
            start.eq_ignore_ascii_case(prefix).then(|| Self {
                operation,
                subject: unquote(rest),
                text: String::from_utf8_lossy(text).into_owned(),
            })
        })
    }
}

/// Decodes a subject that is quoted and escaped as a Go string. Ignores what follows the closing quote.
fn unquote(text: &[u8]) -> Vec<u8> {
    let Some(mut rest) = text.strip_prefix(b"\"") else { return text.to_vec() };
    let mut plain = Vec::with_capacity(rest.len());
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'"' => break,
            b'\\' => rest = unescape(rest, &mut plain),
            byte => plain.push(byte),
        }
    }
    plain
}

/// Decodes the escape sequence after a backslash, and returns the remaining text.
fn unescape<'a>(text: &'a [u8], plain: &mut Vec<u8>) -> &'a [u8] {
    let Some((&kind, rest)) = text.split_first() else { return text };
    let digits = match kind {
        b'x' => 2,
        b'u' => 4,
        b'U' => 8,
        _ => 0,
    };
    let simple = match kind {
        b'a' => 7,
        b'b' => 8,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 11,
        b'f' => 12,
        b'r' => b'\r',
        other => other,
    };
    let number = rest.split_at_checked(digits).filter(|_| digits > 0).and_then(|(digits, after)| {
        let number = u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
        Some((number, after))
    });
    match number {
        // A raw byte, which need not be valid UTF-8.
        Some((number, after)) if kind == b'x' => {
            plain.push(number as u8);
            after
        }
        Some((number, after)) => {
            let character = char::from_u32(number).unwrap_or(char::REPLACEMENT_CHARACTER);
            plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            after
        }
        None => {
            plain.push(simple);
            rest
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(text: &[u8]) -> Option<(Operation, Vec<u8>)> {
        Denied::read(text).map(|denied| (denied.operation, denied.subject))
    }

    #[test]
    fn a_violation_yields_its_operation_and_subject() {
        let publish = |subject: &[u8]| Some((Operation::Publish, subject.to_vec()));
        assert_eq!(subject(br#"Permissions Violation for Publish to "s.secret.x""#), publish(b"s.secret.x"));
        assert_eq!(subject(br#"permissions violation for publish to "s.\xff\"\\\tz""#), publish(b"s.\xFF\"\\\tz"));
        assert_eq!(subject(br#"Permissions Violation for Publish to "\u00ad\U000e0001""#), {
            publish("\u{ad}\u{e0001}".as_bytes())
        });
        assert_eq!(
            subject(br#"Permissions Violation for Subscription to "a.>" using queue "q""#),
            Some((Operation::Subscribe, b"a.>".to_vec()))
        );
        assert_eq!(
            subject(br#"Permissions Violation for Publish with Reply of "r""#),
            Some((Operation::Reply, b"r".to_vec()))
        );
        for other in [&b""[..], b"Authorization Violation", b"Permissions Violation", b"Stale Connection"] {
            assert_eq!(subject(other), None);
        }
    }

    #[test]
    fn truncated_text_does_not_panic() {
        let text = br#"Permissions Violation for Publish to "s.\xff\u00ad\"""#;
        for end in 0..text.len() {
            Denied::read(&text[..end]);
        }
    }
}
