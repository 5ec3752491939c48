//! Finds integers that parsing JSON would round. It scans the text, because a parsed value has lost the digits.

/// An integer literal beyond 64 bits whose nearest float prints as another number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}the integer exceeds 64 bits and would be rounded; write it as a string", if path.is_empty() { "" } else { ": " })]
#[non_exhaustive]
pub struct RoundedInteger {
    /// Its JSON pointer.
    pub path: String,
}

/// The position in an open array or object.
enum Step<'a> {
    Index(usize),
    /// The member's name with its escapes; `None` until it is read.
    Name(Option<&'a [u8]>),
}

/// Checks text that a JSON parser has accepted. A number with a fraction or an exponent is a float, and passes.
pub fn check_integers(mut json: &[u8]) -> Result<(), RoundedInteger> {
    let mut path = Vec::new();
    while let Some((token, rest)) = json.split_at_checked(token_len(json)) {
        json = rest;
        match (token, path.last_mut()) {
            (b"[", _) => path.push(Step::Index(0)),
            (b"{", _) => path.push(Step::Name(None)),
            (b"]" | b"}", _) => drop(path.pop()),
            (b",", Some(Step::Index(index))) => *index += 1,
            (b",", Some(Step::Name(name))) => *name = None,
            ([b'"', text @ .., b'"'], Some(Step::Name(name @ None))) => *name = Some(text),
            ([b'-' | b'0'..=b'9', ..], _) if std::str::from_utf8(token).is_ok_and(is_rounded) => {
                return Err(RoundedInteger { path: path.iter().map(segment).collect() });
            }
            _ => {}
        }
    }
    Ok(())
}

/// The length of a leading string or number, else 1.
fn token_len(json: &[u8]) -> usize {
    match json.first() {
        Some(b'"') => {
            let mut end = 1;
            while let Some(byte) = json.get(end).filter(|byte| **byte != b'"') {
                end += if *byte == b'\\' { 2 } else { 1 };
            }
            end + 1
        }
        Some(b'-' | b'0'..=b'9') => {
            json.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')).count()
        }
        _ => 1,
    }
}

fn is_rounded(number: &str) -> bool {
    !number.contains(['.', 'e', 'E'])
        && number.parse::<i64>().is_err()
        && number.parse::<u64>().is_err()
        && number.parse::<f64>().is_ok_and(|float| float.to_string() != number)
}

fn segment(step: &Step<'_>) -> String {
    match step {
        Step::Index(index) => format!("/{index}"),
        Step::Name(name) => format!("/{}", unescape(name.unwrap_or_default()).replace('~', "~0").replace('/', "~1")),
    }
}

fn unescape(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    let mut input = name.encode_utf16();
    let mut output = Vec::new();
    while let Some(unit) = input.next() {
        let escape = if unit == u16::from(b'\\') { input.next() } else { None };
        output.push(match escape.and_then(|escape| u8::try_from(escape).ok()) {
            None => unit,
            Some(b'b') => 0x08,
            Some(b't') => 0x09,
            Some(b'n') => 0x0a,
            Some(b'f') => 0x0c,
            Some(b'r') => 0x0d,
            Some(b'u') => {
                let digits: Vec<_> = input.by_ref().take(4).collect();
                u16::from_str_radix(&String::from_utf16_lossy(&digits), 16).unwrap_or(0xfffd)
            }
            Some(other) => other.into(),
        });
    }
    String::from_utf16_lossy(&output)
}
