//! Decodes text files as editors and shells save them.

use encoding_rs::UTF_8;

/// What [`decode`] accepts, for messages.
pub const EXPECTED: &str = "UTF-8, or UTF-16 with a byte order mark";

/// Decodes UTF-8, or the UTF-16 that a byte order mark declares, as Windows PowerShell writes it by default. The mark is dropped.
/// The error is the number of the first line that is not such text, counted from 1.
pub fn decode(bytes: &[u8]) -> Result<String, usize> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    match text.split_once(|c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER) {
        Some((before, _)) => Err(before.matches('\n').count() + 1),
        None => Ok(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(bytes: &[u8]) -> Result<[u8; 32], String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.txt");
        std::fs::write(&path, bytes).unwrap();
        crate::load(&path).map(|identity| *identity.signing_key().as_bytes()).map_err(|error| error.to_string())
    }

    fn in_utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|bytes| text.encode_utf16().flat_map(bytes).collect())
    }

    #[test]
    fn a_key_file_may_be_in_any_of_the_encodings() {
        let text = format!("{}\r\n", "1f".repeat(32));
        let marked = format!("\u{feff}{text}");
        for bytes in in_utf16(&marked).into_iter().chain([text.into_bytes(), marked.into_bytes()]) {
            assert_eq!(load(&bytes), Ok([0x1f; 32]));
        }
    }

    #[test]
    fn a_key_file_in_utf_16_needs_a_byte_order_mark() {
        for bytes in in_utf16(&"1f".repeat(32)) {
            let error = load(&bytes).unwrap_err();
            assert!(error.contains("UTF-16 with a byte order mark"), "{error}");
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_their_line() {
        assert_eq!(decode(b"a\nb\xe4\n"), Err(2));
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(2));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(1));
    }
}
