//! The signing state of a client's publisher. Its messages on one subject form a hash-linked log, and the next message needs
//! that log's head: the number and hash of the last one. Each subject has a small file that is locked while publishing, so
//! programs with one key on one machine take turns and do not sign one number twice. Without a folder the heads are kept in
//! memory, and recovered from streams.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use rhio_core::id::OpSeq;
use rhio_core::log::operation::Head;
use thiserror::Error;

/// The most subjects whose heads are kept in memory, if there is no folder.
const MAX_SUBJECTS: usize = 100_000;
/// The most bytes of a file that are read: two numbers and hashes.
const MAX_FILE: u64 = 256;

/// The head of a log cannot be stored. Nothing is signed then, because the next message could reuse a number.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MemoryError {
    /// The folder or a file in it is unusable.
    #[error("cannot use publisher state {}: {reason}", .path.display())]
    File {
        /// The folder or file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Another process has locked this file. It holds the lock only while it sends a batch.
    #[error(
        "another process is publishing to this subject with the same key ({} is locked); stop it or use another key",
        .0.display()
    )]
    Busy(PathBuf),
    /// There are too many subjects to keep in memory.
    #[error("a publisher without a state directory is limited to {MAX_SUBJECTS} subjects; configure a state directory")]
    Subjects,
}

impl MemoryError {
    fn of(path: &Path, reason: &io::Error) -> Self {
        Self::File { path: path.into(), reason: reason.to_string() }
    }
}

/// The heads of all logs of one key.
#[derive(Debug)]
pub struct Memory {
    folder: Option<PathBuf>,
    ends: HashMap<String, Ends>,
}

/// The signed head of a log and its acknowledged head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    /// The last message that was signed, if there is any.
    pub head: Option<Head>,
    /// The last head that NATS has acknowledged. Later ones were in flight when a program exited or lost its
    /// connection.
    pub taken: Option<Head>,
}

impl Ends {
    /// The state in which every signed message is acknowledged.
    pub fn settled(head: Option<Head>) -> Self {
        Self { head, taken: head }
    }

    /// Whether no message has an unknown outcome.
    pub fn is_settled(&self) -> bool {
        self.head == self.taken
    }
}

/// The heads of one log. Its file stays locked until this is dropped.
#[derive(Debug)]
pub struct Page {
    pub ends: Ends,
    file: Option<(PathBuf, File)>,
}

impl Memory {
    /// Creates the folder if it is missing.
    pub fn open(folder: Option<PathBuf>) -> Result<Self, MemoryError> {
        if let Some(folder) = &folder {
            fs::create_dir_all(folder).map_err(|error| MemoryError::of(folder, &error))?;
        }
        Ok(Self { folder, ends: HashMap::new() })
    }

    /// Locks a subject's file without waiting, and reads its heads.
    pub fn page(&self, subject: &str) -> Result<Page, MemoryError> {
        let Some(folder) = &self.folder else {
            return Ok(Page { ends: self.ends.get(subject).copied().unwrap_or_default(), file: None });
        };
        let name = blake3::hash(subject.as_bytes()).to_hex();
        let path = folder.join(format!("{}.log", &name[..32]));
        let failed = |error: io::Error| MemoryError::of(&path, &error);
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(&path).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::Error(error)) => return Err(failed(error)),
            Err(TryLockError::WouldBlock) => return Err(MemoryError::Busy(path)),
        }
        let mut text = String::new();
        Read::by_ref(&mut file).take(MAX_FILE).read_to_string(&mut text).map_err(failed)?;
        let ends = read(&text).map_err(|()| MemoryError::File {
            path: path.clone(),
            reason: "the file is corrupt; delete it to resume from the last signed message in the stream".to_owned(),
        })?;
        Ok(Page { ends, file: Some((path, file)) })
    }

    /// Stores the page's heads.
    pub fn write(&mut self, subject: &str, page: &mut Page) -> Result<(), MemoryError> {
        let Some((path, file)) = &mut page.file else {
            if self.ends.len() >= MAX_SUBJECTS && !self.ends.contains_key(subject) {
                return Err(MemoryError::Subjects);
            }
            match page.ends.head {
                Some(_) => drop(self.ends.insert(subject.to_owned(), page.ends)),
                None => drop(self.ends.remove(subject)),
            }
            return Ok(());
        };
        // The line has a fixed length and is written in one call, so a killed process leaves either the old one or the new.
        let written = match page.ends {
            Ends { head: Some(head), taken } => {
                let taken = taken.map_or_else(|| PADDING.repeat(HEAD_LEN), format_head);
                let text = format!("{} {taken}\n{}\n", format_head(head), subject.escape_default());
                file.rewind().and_then(|()| file.write_all(text.as_bytes()))
            }
            Ends { head: None, .. } => file.set_len(0),
        };
        written.map_err(|error| MemoryError::of(path, &error))
    }
}

/// Pads the field of an absent head.
const PADDING: &str = "-";
/// The length of a formatted head: its number, a colon and its hash.
const HEAD_LEN: usize = 20 + 1 + 64;

fn format_head(Head { seq, hash }: Head) -> String {
    format!("{:020}:{hash}", seq.0)
}

/// Reads the first line: the signed head, a space, and the acknowledged head.
fn read(text: &str) -> Result<Ends, ()> {
    let Some(line) = text.lines().next() else { return Ok(Ends::default()) };
    let read = |field: &str| {
        let (seq, hash) = field.split_once(':').ok_or(())?;
        Ok(Head { seq: OpSeq(seq.parse().map_err(drop)?), hash: hash.parse().map_err(drop)? })
    };
    let (head, taken) = line.split_once(' ').ok_or(())?;
    let taken = if taken == PADDING.repeat(HEAD_LEN) { None } else { Some(read(taken)?) };
    Ok(Ends { head: Some(read(head)?), taken })
}

#[cfg(test)]
mod tests {
    use rhio_core::id::OpHash;

    use super::*;

    fn head(seq: u64) -> Head {
        Head { seq: OpSeq(seq), hash: OpHash::from_bytes([seq as u8; 32]) }
    }

    #[test]
    fn the_end_of_each_log_is_remembered() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        for folder in [Some(path.clone()), None] {
            let mut memory = Memory::open(folder).unwrap();
            let mut before = Ends::default();
            for ends in [
                Ends { head: Some(head(0)), taken: None },
                Ends::settled(Some(head(1))),
                Ends { head: Some(head(70_000)), taken: Some(head(1)) },
            ] {
                let mut page = memory.page("a.b").unwrap();
                assert_eq!(page.ends, before);
                (page.ends, before) = (ends, ends);
                memory.write("a.b", &mut page).unwrap();
            }
            assert_eq!(memory.page("a.c").unwrap().ends, Ends::default());
        }
        let again = Memory::open(Some(path)).unwrap();
        let held = again.page("a.b").unwrap();
        assert_eq!(held.ends, Ends { head: Some(head(70_000)), taken: Some(head(1)) });
        assert!(matches!(again.page("a.b"), Err(MemoryError::Busy(_))), "nobody else gets it meanwhile");
        drop(held);
        assert!(again.page("a.b").is_ok());
    }

    #[test]
    fn a_damaged_file_is_named_and_not_taken_for_a_new_log() {
        let folder = tempfile::tempdir().unwrap();
        let mut memory = Memory::open(Some(folder.path().into())).unwrap();
        let mut page = memory.page("a").unwrap();
        page.ends = Ends::settled(Some(head(1)));
        memory.write("a", &mut page).unwrap();
        let (path, _) = page.file.take().unwrap();
        fs::write(&path, "nonsense").unwrap();
        let error = memory.page("a").unwrap_err().to_string();
        assert!(error.contains("is corrupt") && error.contains(&*path.to_string_lossy()), "{error}");
    }
}
