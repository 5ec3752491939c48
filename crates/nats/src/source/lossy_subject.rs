//! Recovers a subject that is not UTF-8 from the message's signed digest, for streams without direct get. A single get
//! returns the subject in JSON, where each invalid byte has become U+FFFD.

use rhio_core::id::Digest;
use rhio_core::log::record::CanonicalRecord;

/// The most unknown bytes of one subject. Each further one would take 129 times as long.
const MAX_UNKNOWN: usize = 2;
/// The candidates for one U+FFFD: the 128 non-ASCII bytes, or that character itself.
const CHOICES: usize = 129;

/// Finds the subject that gives the `signed` digest. `lossy` is the subject from the JSON. `None` if too many bytes are
/// unknown, or the message is not the signed one.
pub(super) fn by_digest(lossy: &str, headers: &[u8], payload: &[u8], signed: Digest) -> Option<Vec<u8>> {
    let known: Vec<&[u8]> = lossy.split(char::REPLACEMENT_CHARACTER).map(str::as_bytes).collect();
    let unknown = known.len().checked_sub(1).filter(|unknown| (1..=MAX_UNKNOWN).contains(unknown))?;
    // The rest of the digest's input is the same for all candidates.
    let proof = CanonicalRecord::encode("x", headers, payload).ok()?.proof();
    let tries = CHOICES.pow(u32::try_from(unknown).ok()?);
    (0..tries).map(|number| candidate(&known, number)).find(|subject| proof.digest(subject) == signed)
}

/// The candidate with this number, whose digits in base [`CHOICES`] fill the gaps.
fn candidate(known: &[&[u8]], mut number: usize) -> Vec<u8> {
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
    fn the_digest_recovers_a_binary_subject() {
        let found = |subject: &[u8]| {
            let signed = CanonicalRecord::encode(subject, b"", b"payload").unwrap().digest();
            // As the server encodes it.
            let lossy: String = subject
                .utf8_chunks()
                .fold(String::new(), |text, chunk| text + chunk.valid() + &"\u{FFFD}".repeat(chunk.invalid().len()));
            by_digest(&lossy, b"", b"payload", signed)
        };
        for subject in [&b"s.\xFF"[..], b"gr\xF6\xDFe.x", b"s.\x80.\xEF\xBF\xBD", b"\xE9"] {
            assert_eq!(found(subject).as_deref(), Some(subject));
        }
        assert_eq!(found(b"s.\xFF\xFE\xFD"), None, "too many to try");
        let other = CanonicalRecord::encode(b"s.\xFF", b"", b"other").unwrap().digest();
        assert_eq!(by_digest("s.\u{FFFD}", b"", b"payload", other), None, "another message");
    }
}
