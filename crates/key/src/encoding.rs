//! Decodes text files as editors and shells save them.

/// Decodes UTF-8 or UTF-16, and drops a byte order mark. Windows PowerShell writes UTF-16 by default.
/// The error is the number of the first line that is neither, counted from 1.
pub fn decode(bytes: &[u8]) -> Result<String, usize> {
    // Without a byte order mark, the first character is taken to be ASCII, as in YAML.
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned()),
            Err(_) => Err(bytes.utf8_chunks().next().map_or(1, |chunk| last_line(chunk.valid()))),
        },
    }?;
    match text.split_once('\0') {
        // UTF-32 or binary data.
        Some((before, _)) => Err(last_line(before)),
        None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, usize> {
    // A byte that is left over becomes an unpaired surrogate, which is an error.
    let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(0xd800, unit));
    let mut text = String::new();
    for decoded in char::decode_utf16(units) {
        let Ok(c) = decoded else { return Err(last_line(&text)) };
        text.push(c);
    }
    Ok(text)
}

fn last_line(text: &str) -> usize {
    text.matches('\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_may_be_in_any_of_the_encodings() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.txt");
        for mark in ["", "\u{feff}"] {
            let text = format!("{mark}{}\r\n", "1f".repeat(32));
            let wide = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [text.as_bytes().to_vec(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                std::fs::write(&path, bytes).unwrap();
                assert_eq!(crate::load(&path).unwrap().signing_key().as_bytes(), &[0x1f; 32]);
            }
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_their_line() {
        assert_eq!(decode(b"a\nb\xe4\n"), Err(2));
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(2));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(1));
    }
}
