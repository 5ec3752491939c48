//! Subjects that are no text, of streams that don't tell them: whoever reads a single message gets its subject in JSON, where
//! each byte that is no text has become U+FFFD.

use rhio_core::id::Digest;
use rhio_core::log::record::CanonicalRecord;

/// Bytes of one subject that are tried. Each more would take 129 times as long.
const MOST: usize = 2;
/// What may have been in place of one U+FFFD: a byte that is never text alone, or that letter itself.
const CHOICES: usize = 129;

/// The subject of a message, by the digest that was signed of it. `shown` is what JSON has of the subject. `None` when too
/// much of it is unknown, or the message is not the one that was signed.
pub(super) fn by_digest(shown: &str, headers: &[u8], payload: &[u8], signed: Digest) -> Option<Vec<u8>> {
    let known: Vec<&[u8]> = shown.split(char::REPLACEMENT_CHARACTER).map(str::as_bytes).collect();
    let unknown = known.len().checked_sub(1).filter(|unknown| (1..=MOST).contains(unknown))?;
    // What proves a subject is the same for all of them.
    let proof = CanonicalRecord::encode("x", headers, payload).ok()?.proof();
    let tries = CHOICES.pow(u32::try_from(unknown).ok()?);
    (0..tries).map(|number| filled(&known, number)).find(|subject| proof.digest(subject) == signed)
}

/// The subject with these bytes in its gaps: one choice for each, as digits of a number.
fn filled(known: &[&[u8]], mut number: usize) -> Vec<u8> {
    let mut subject = Vec::new();
    for (index, part) in known.iter().enumerate() {
        if index > 0 {
            match u8::try_from(0x80 + number % CHOICES) {
                Ok(byte) => subject.push(byte),
                Err(_) => subject.extend_from_slice("\u{FFFD}".as_bytes()),
            }
            number /= CHOICES;
        }
        subject.extend_from_slice(part);
    }
    subject
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_signed_tells_a_subject_that_is_no_text() {
        let found = |subject: &[u8]| {
            let signed = CanonicalRecord::encode(subject, b"", b"payload").unwrap().digest();
            // What the server does.
            let shown: String = subject
                .utf8_chunks()
                .fold(String::new(), |text, chunk| text + chunk.valid() + &"\u{FFFD}".repeat(chunk.invalid().len()));
            by_digest(&shown, b"", b"payload", signed)
        };
        for subject in [&b"s.\xFF"[..], b"gr\xF6\xDFe.x", b"s.\x80.\xEF\xBF\xBD", b"\xE9"] {
            assert_eq!(found(subject).as_deref(), Some(subject));
        }
        assert_eq!(found(b"s.\xFF\xFE\xFD"), None, "too many to try");
        let other = CanonicalRecord::encode(b"s.\xFF", b"", b"other").unwrap().digest();
        assert_eq!(by_digest("s.\u{FFFD}", b"", b"payload", other), None, "another message");
    }
}
