//! The lines of an import, and the durations of commands.

use rhio_core::lines::{Line, Splitter, numbered};
use rhio_core::notation;

/// Any chunking gives the same lines, and a batch numbers them as the client does. The first two bytes are the limit
/// of a line and the length of a chunk.
pub fn lines(input: &[u8]) {
    let Some((&[max_len, chunk_len], body)) = input.split_first_chunk() else { return };
    let whole = body.split_inclusive(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\n").unwrap_or(line));
    let whole: Vec<_> = whole.collect();

    let (mut splitter, mut found) = (Splitter::new(max_len.into()), Vec::new());
    for mut chunk in body.chunks(usize::from(chunk_len) + 1) {
        found.extend(std::iter::from_fn(|| splitter.next_line(&mut chunk)));
        assert!(chunk.is_empty());
    }
    found.extend(splitter.finish());
    let limited =
        |line: &&[u8]| if line.len() > max_len.into() { Line::Overlong } else { Line::Complete(line.to_vec()) };
    assert_eq!(found, whole.iter().map(limited).collect::<Vec<_>>());

    let mut sent = numbered(body).peekable();
    for (number, line) in (1..).zip(whole) {
        let line = line.strip_prefix("\u{feff}".as_bytes()).filter(|_| number == 1).unwrap_or(line);
        let content = sent.next_if(|(sent, _)| *sent == number).map(|(_, line)| line.trim_ascii());
        assert_eq!(content, Some(line.trim_ascii()).filter(|line| !line.is_empty()), "line {number}");
    }
    assert_eq!(sent.next(), None);
}

pub fn bodies() -> Vec<Vec<u8>> {
    vec![b"\x14\x04\xEF\xBB\xBF{\"id\":\"a\"}\r\n\n \r\n{\"id\":\"b\",\"properties\":{}}\n{\xff".to_vec()]
}

/// A duration that is accepted reads back from its seconds, and adds up with another.
pub fn duration(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let Ok(parsed) = notation::duration(&text) else { return };
    assert_eq!(notation::duration(&format!("{}.{:09}", parsed.as_secs(), parsed.subsec_nanos())), Ok(parsed));
    if text.ends_with(char::is_alphabetic)
        && let Some(twice) = parsed.checked_mul(2)
    {
        assert_eq!(notation::duration(&format!("{text}{text}")), Ok(twice));
    }
}

pub fn durations() -> Vec<Vec<u8>> {
    ["0", "90", "1h30m", "1.5e1ms", "4294967295d5s"].map(Vec::from).into()
}
