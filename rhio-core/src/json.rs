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
    /// The member's name with its quotes and escapes; `None` until it is read.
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
            ([b'"', .., b'"'], Some(Step::Name(name @ None))) => *name = Some(token),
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
        Step::Name(name) => {
            let name: String = serde_json::from_slice(name.unwrap_or_default()).unwrap_or_default();
            format!("/{}", name.replace('~', "~0").replace('/', "~1"))
        }
    }
}
