//! JSON parsing that returns the float that was written.
//!
//! By default `serde_json` may miss the nearest float by a bit or two, so a value would change each time it is stored
//! and an author would disagree with its peers.

use std::ops::Range;

use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde_json::{Error, Number, Value};

/// Like `serde_json::from_slice`, with correctly rounded floats.
///
/// # Errors
/// When the bytes are not the JSON of a `T`.
pub fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = std::str::from_utf8(bytes).map_err(Error::custom)?;
    if number_spans(text).all(|span| is_parsed_exactly(&text[span])) {
        return serde_json::from_str(text);
    }
    serde_json::from_str::<IgnoredAny>(text)?;
    // serde_json parses the structure, with each number replaced by its index.
    let (mut skeleton, mut numbers, mut copied) = (String::with_capacity(text.len()), Vec::new(), 0);
    for span in number_spans(text) {
        skeleton.push_str(&text[copied..span.start]);
        skeleton.push_str(&numbers.len().to_string());
        copied = span.end;
        numbers.push(parse_number(&text[span]).ok_or_else(|| Error::custom("number out of range"))?);
    }
    skeleton.push_str(&text[copied..]);
    let mut value = serde_json::from_str(&skeleton)?;
    restore(&mut value, &numbers);
    serde_json::from_value(value)
}

/// The positions of the numbers outside strings.
fn number_spans(text: &str) -> impl Iterator<Item = Range<usize>> {
    let mut bytes = text.bytes().enumerate().peekable();
    std::iter::from_fn(move || {
        loop {
            match bytes.next()? {
                (_, b'"') => loop {
                    match bytes.next()?.1 {
                        b'"' => break,
                        b'\\' => _ = bytes.next(),
                        _ => {}
                    }
                },
                (start, b'-' | b'0'..=b'9') => {
                    let mut end = start + 1;
                    while bytes.next_if(|(_, b)| matches!(b, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')).is_some()
                    {
                        end += 1;
                    }
                    return Some(start..end);
                }
                _ => {}
            }
        }
    })
}

/// True for 64-bit integers, and for decimals that take a single division of two exact floats.
fn is_parsed_exactly(number: &str) -> bool {
    !number.contains(['e', 'E']) && number.len() <= if number.contains('.') { 16 } else { 18 }
}

fn parse_number(text: &str) -> Option<Number> {
    let integer = text.parse::<u64>().map(Number::from).or_else(|_| text.parse::<i64>().map(Number::from));
    integer.ok().or_else(|| Number::from_f64(text.parse().ok()?))
}

fn restore(value: &mut Value, numbers: &[Number]) {
    match value {
        Value::Number(index) => {
            if let Some(number) = index.as_u64().and_then(|index| numbers.get(usize::try_from(index).ok()?)) {
                *index = number.clone();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| restore(item, numbers)),
        Value::Object(members) => members.values_mut().for_each(|member| restore(member, numbers)),
        _ => {}
    }
}
