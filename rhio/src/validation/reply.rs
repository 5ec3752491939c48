//! Reads a validator's reply. No IO.

use rhio_collections::votes::Ballot;
use rhio_core::text::visible;
use rhio_nats::client::Reply;
use serde::Deserialize;

const MAX_REPLY_LEN: usize = 64 * 1024;
/// How much of a reply an error quotes.
const MAX_QUOTE_LEN: usize = 120;

#[derive(Deserialize)]
struct JsonReply {
    verdict: Option<String>,
    valid: Option<bool>,
    reason: Option<String>,
}

/// The vote in a reply, or why it has none.
pub fn read(reply: &Reply) -> Result<Ballot, String> {
    if reply.code.is_some() || reply.error.is_some() {
        let error = reply.error.as_deref().map_or(&reply.payload[..], str::as_bytes);
        return Err(format!("the validator reported an error: {}", quote(error)));
    }
    if reply.payload.len() > MAX_REPLY_LEN {
        return Err(format!("the validator's reply is longer than {MAX_REPLY_LEN} bytes"));
    }
    let text = std::str::from_utf8(&reply.payload).ok().map(str::trim);
    let ballot = text.and_then(|text| if text.starts_with('{') { from_json(text) } else { from_text(text) });
    ballot.ok_or_else(|| format!("the validator's reply is no verdict: {}", quote(&reply.payload)))
}

fn from_json(text: &str) -> Option<Ballot> {
    let JsonReply { verdict, valid, reason } = serde_json::from_str(text).ok()?;
    let is_valid = match verdict {
        Some(word) => is_valid(&word).filter(|is_valid| valid.is_none_or(|valid| valid == *is_valid))?,
        None => valid?,
    };
    Some(Ballot::truncated(is_valid, &reason.unwrap_or_default()))
}

fn from_text(text: &str) -> Option<Ballot> {
    let (word, reason) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let is_valid = is_valid(word.trim_end_matches(':'))?;
    // "valid JSON expected" is an error message, and must not release an object.
    (!is_valid || reason.is_empty()).then(|| Ballot::truncated(is_valid, reason))
}

fn is_valid(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "valid" => Some(true),
        "invalid" => Some(false),
        _ => None,
    }
}

fn quote(bytes: &[u8]) -> String {
    match bytes.split_at_checked(MAX_QUOTE_LEN) {
        Some((start, [_, ..])) => format!("'{}…'", visible(start)),
        _ => format!("'{}'", visible(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(payload: &str) -> Reply {
        Reply { code: None, error: None, payload: payload.to_owned().into() }
    }

    #[test]
    fn three_forms_are_votes() {
        let forms = [
            (r#"{"verdict": "valid"}"#, true, ""),
            (r#"{"verdict": "invalid", "valid": false, "reason": "row 3", "rows": 7}"#, false, "row 3"),
            (r#" {"valid": true, "reason": null}"#, true, ""),
            ("VALID\n", true, ""),
            ("invalid", false, ""),
            ("invalid:  no header", false, "no header"),
        ];
        for (payload, is_valid, reason) in forms {
            assert_eq!(read(&reply(payload)), Ok(Ballot::truncated(is_valid, reason)), "{payload}");
        }
    }

    #[test]
    fn anything_else_is_no_vote() {
        let texts = ["", "ok", "true", "validated", "valid JSON expected", "{", "{}", r#"{"stream": "S", "seq": 1}"#];
        let objects = [r#"{"verdict": "undecided"}"#, r#"{"verdict": "valid", "valid": false}"#, r#"{"valid": "yes"}"#];
        let long = ["x".repeat(10_000), format!("invalid {}", "x".repeat(MAX_REPLY_LEN))];
        for payload in texts.into_iter().chain(objects).chain(long.iter().map(String::as_str)) {
            assert!(read(&reply(payload)).unwrap_err().len() < 200, "{payload}");
        }
        assert!(read(&Reply { code: Some(500), ..reply("invalid state") }).is_err());
    }
}
