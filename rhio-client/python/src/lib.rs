//! The native part of the Python package `rhio_client`: keys, signatures, and the signing state. The NATS client is in Python.
//!
//! One key's messages on one subject form a hash-linked log. Its head is the number and hash of the last message.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use pyo3::PyClass;
use pyo3::create_exception;
use pyo3::exceptions::{PyOSError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use rhio_core::headers;
use rhio_core::headers::block;
use rhio_core::id::{OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::signed;
use rhio_core::signed::{Forked, HEADER, MessageRef, Order, Place, Proof, SubjectMapping};
use rhio_key::Identity;
use rhio_key::memory::{Ends, Memory, MemoryError, Page};

create_exception!(rhio_client, ForkedError, PyRuntimeError, "Another process is publishing with the same key.");

type Headers = HashMap<String, String>;
/// Number and hash of a message in its log.
type Link = (u64, String);

fn link(head: Head) -> Link {
    (head.seq.0, head.hash.to_string())
}

fn head(link: Option<Link>) -> PyResult<Option<Head>> {
    let read = |(number, hash): Link| {
        let hash = hash.parse().map_err(|error| PyValueError::new_err(format!("invalid hash: {error}")))?;
        Ok(Head { seq: OpSeq(number), hash })
    };
    link.map(read).transpose()
}

fn pairs(headers: &Headers) -> Vec<(&[u8], &[u8])> {
    headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect()
}

/// A private key, loaded from a file of 64 hex digits. The file is generated if it does not exist.
#[pyclass(frozen, module = "rhio_client")]
struct Key(Identity);

#[pymethods]
impl Key {
    #[new]
    fn new(path: PathBuf) -> PyResult<Self> {
        rhio_key::load_or_generate(&path).map(Self).map_err(|error| PyOSError::new_err(error.to_string()))
    }

    /// The public key: 64 hex digits.
    #[getter]
    fn public_key(&self) -> String {
        self.0.public_key().to_string()
    }

    /// Whether the file was just generated, so that the key has signed nothing yet.
    #[getter]
    fn is_new(&self) -> bool {
        self.0.generated
    }

    fn __repr__(&self) -> String {
        format!("Key({})", self.0.public_key())
    }

    /// Signs a message. `previous` is the number and hash of this key's last message on this subject.
    #[pyo3(signature = (subject, payload, headers=None, previous=None, time=None))]
    fn sign(
        &self,
        subject: &str,
        payload: &[u8],
        headers: Option<Headers>,
        previous: Option<Link>,
        time: Option<u64>,
    ) -> PyResult<Signature> {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64);
        let headers = headers.unwrap_or_default();
        // NATS clients rewrite invalid headers, which would break the signature.
        for (name, value) in &headers {
            headers::check(name, value).map_err(|error| PyValueError::new_err(error.to_string()))?;
        }
        let content = MessageRef { subject: subject.as_bytes(), headers: &pairs(&headers), payload };
        let signature = signed::sign(self.0.signing_key(), &content, head(previous)?, time.unwrap_or_else(now))
            .map_err(|error| PyValueError::new_err(error.to_string()))?;
        let (number, hash) = link(signature.head);
        Ok(Signature { value: signature.value, number, hash })
    }
}

/// A message's signature.
#[pyclass(frozen, get_all, module = "rhio_client")]
struct Signature {
    /// The value of the header P2panda-Header.
    value: String,
    /// The message's number among those of its key under its subject.
    number: u64,
    /// The message's hash, which the next one links to.
    hash: String,
}

/// The result of verifying a message.
#[pyclass(frozen, get_all, module = "rhio_client")]
struct Verdict {
    /// "verified", "unsigned" or "invalid".
    state: &'static str,
    /// The public key that has signed it; None unless it is verified.
    signer: Option<String>,
    /// The subject that was signed; None unless it is verified. It differs from the message's if a mapping applied.
    signed_subject: Option<String>,
    /// Why the message is invalid.
    reason: Option<String>,
    /// The signer that an invalid message claims, if that can be read.
    claimed: Option<String>,
    /// Its number among those of its signer under its subject.
    number: Option<u64>,
    /// When it was signed, in microseconds since 1970, by the signer's clock.
    signed_at: Option<u64>,
    /// How it relates to the earlier messages of its log: "first", "next", "gap", "late", "repeated", "forked" or
    /// "unfollowed". None unless a `Verifier` tracks the order.
    place: Option<&'static str>,
    /// Messages that are missing before it.
    missing: u64,
}

#[pymethods]
impl Verdict {
    fn __repr__(&self) -> String {
        let of = self.signer.as_ref().or(self.reason.as_ref()).map(|of| format!(", {of}")).unwrap_or_default();
        format!("Verdict({}{of})", self.state)
    }
}

impl Verdict {
    fn none(state: &'static str) -> Self {
        let signer = None;
        let reason = None;
        let claimed = None;
        let number = None;
        Self { state, signer, signed_subject: None, reason, claimed, number, signed_at: None, place: None, missing: 0 }
    }

    fn of(proof: &Proof, subject: &[u8], place: Option<Place>) -> Self {
        let (place, missing) = match place {
            None => (None, 0),
            Some(Place::First(_)) => (Some("first"), 0),
            Some(Place::Next) => (Some("next"), 0),
            Some(Place::Gap(missing)) => (Some("gap"), missing),
            Some(Place::Late) => (Some("late"), 0),
            Some(Place::Repeated) => (Some("repeated"), 0),
            Some(Place::Forked) => (Some("forked"), 0),
            Some(Place::Unfollowed) => (Some("unfollowed"), 0),
        };
        Self {
            signer: Some(proof.signer.to_string()),
            signed_subject: Some(String::from_utf8_lossy(subject).into_owned()),
            number: Some(proof.head.seq.0),
            signed_at: Some(proof.time),
            place,
            missing,
            ..Self::none("verified")
        }
    }
}

/// Pairs of a subscription's `subject` and `local_subject`.
type Pairs = Option<Vec<(String, String)>>;

fn parse_mappings(pairs: Pairs) -> PyResult<Vec<SubjectMapping>> {
    let parse = |(subject, local): (String, String)| {
        SubjectMapping::new(&subject, &local)
            .map_err(|error| PyValueError::new_err(format!("invalid mapping ({subject:?}, {local:?}): {error}")))
    };
    pairs.into_iter().flatten().map(parse).collect()
}

/// Why a message is invalid, with a hint if a mapping may be missing.
fn reason(invalid: &signed::Invalid, content: &MessageRef<'_>, mappings: &[SubjectMapping]) -> String {
    let Some(mapping) = SubjectMapping::suggest(mappings, content) else { return invalid.to_string() };
    let pair = (mapping.subject(), mapping.local_subject());
    format!("{invalid} (if the subscription sets local_subject, pass it, as in mappings=[{pair:?}])")
}

fn check(
    subject: &str,
    payload: &[u8],
    headers: Option<Headers>,
    mappings: &[SubjectMapping],
    order: Option<&mut Order>,
) -> Verdict {
    let headers = headers.unwrap_or_default();
    let content = MessageRef { subject: subject.as_bytes(), headers: &pairs(&headers), payload };
    // Logs are tracked by the signed subject, so a copy under another edge's prefix counts as a repeat.
    let subject = &SubjectMapping::resolve(mappings, &content);
    match signed::verify(&MessageRef { subject, ..content }) {
        Ok(None) => Verdict::none("unsigned"),
        Ok(Some(proof)) => Verdict::of(&proof, subject, order.map(|order| order.place(subject, &proof))),
        Err(invalid) => Verdict {
            reason: Some(reason(&invalid, &content, mappings)),
            claimed: invalid.claimed.map(|key| key.to_string()),
            ..Verdict::none("invalid")
        },
    }
}

/// Verifies one message, without checking its order. `mappings` are `(subject, local_subject)` pairs of rhio subscriptions.
#[pyfunction]
#[pyo3(signature = (subject, payload, headers=None, *, mappings=None))]
fn verify(subject: &str, payload: &[u8], headers: Option<Headers>, mappings: Pairs) -> PyResult<Verdict> {
    Ok(check(subject, payload, headers, &parse_mappings(mappings)?, None))
}

/// Verifies messages in their order of arrival, and reports which are missing, late, repeated or forked.
/// `mappings` are `(subject, local_subject)` pairs of rhio subscriptions.
#[pyclass(frozen, module = "rhio_client")]
struct Verifier {
    mappings: Vec<SubjectMapping>,
    order: Mutex<Order>,
}

#[pymethods]
impl Verifier {
    #[new]
    #[pyo3(signature = (*, mappings=None))]
    fn new(mappings: Pairs) -> PyResult<Self> {
        Ok(Self { mappings: parse_mappings(mappings)?, order: Mutex::default() })
    }

    /// Verifies the next message.
    #[pyo3(signature = (subject, payload, headers=None))]
    fn verify(&self, subject: &str, payload: &[u8], headers: Option<Headers>) -> Verdict {
        check(subject, payload, headers, &self.mappings, Some(&mut lock(&self.order)))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

fn failed(error: MemoryError) -> PyErr {
    PyOSError::new_err(error.to_string())
}

/// A folder that stores the heads of a key's logs.
#[pyclass(frozen, module = "rhio_client")]
struct State(Arc<Mutex<Memory>>);

#[pymethods]
impl State {
    #[new]
    fn new(path: PathBuf) -> PyResult<Self> {
        Ok(Self(Arc::new(Mutex::new(Memory::open(Some(path)).map_err(failed)?))))
    }

    /// Locks a subject's log until it is closed; None while another process holds the lock.
    fn log(&self, subject: String) -> PyResult<Option<Log>> {
        match lock(&self.0).page(&subject) {
            Ok(page) => Ok(Some(Log { subject, memory: Arc::clone(&self.0), page: Some(page) })),
            Err(MemoryError::Busy(_)) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }
}

/// The head of one log, locked against other processes.
#[pyclass(module = "rhio_client")]
struct Log {
    subject: String,
    memory: Arc<Mutex<Memory>>,
    page: Option<Page>,
}

#[pymethods]
impl Log {
    /// Number and hash of the last message; None before the first.
    #[getter]
    fn head(&self) -> Option<Link> {
        self.page.as_ref().and_then(|page| page.ends.head).map(link)
    }

    /// Whether no message has an unknown outcome.
    #[getter]
    fn is_settled(&self) -> bool {
        self.page.as_ref().is_none_or(|page| page.ends.is_settled())
    }

    /// Whether a signature belongs to this log.
    fn has(&self, key: PyRef<'_, Key>, signature: &str) -> bool {
        self.proof(&key, signature).is_some()
    }

    /// Reconciles the head with the signature of the log's last message in the stream, or "" if there is none.
    /// Unless `is_first`, this process has published there before, so a newer message must be another process's.
    fn go_on(&mut self, key: PyRef<'_, Key>, signature: &str, is_first: bool) -> PyResult<()> {
        let stored = self.proof(&key, signature);
        let Some(page) = &mut self.page else { return Ok(()) };
        let Ends { head, taken } = page.ends;
        let went_on = if !page.ends.is_settled() {
            signed::head_after_loss(taken, head, stored.as_ref())
        } else if is_first {
            signed::resume_head(head, stored.as_ref())
        } else {
            signed::check_sole_signer(head, stored.as_ref()).map(|()| head)
        };
        let head = went_on.map_err(|forked: Forked| ForkedError::new_err(forked.to_string()))?;
        page.ends = Ends::settled(head);
        Ok(())
    }

    /// Stores the head before its message is sent. From then on, its number may be in use.
    fn begin(&mut self, last: Link) -> PyResult<()> {
        let last = head(Some(last))?;
        self.change(|ends| ends.head = last)
    }

    /// Stores the outcome: NATS accepted the message, or rejected it, which frees its number.
    fn end(&mut self, was_taken: bool) -> PyResult<()> {
        self.change(|ends| *ends = Ends::settled(if was_taken { ends.head } else { ends.taken }))
    }

    /// Releases the lock.
    fn close(&mut self) {
        self.page = None;
    }
}

impl Log {
    fn proof(&self, key: &Key, signature: &str) -> Option<Proof> {
        let me: PublicKey = key.0.public_key();
        signed::verify_header(me, self.subject.as_bytes(), &block([(HEADER, signature)]))
    }

    fn change(&mut self, change: impl FnOnce(&mut Ends)) -> PyResult<()> {
        let Some(page) = &mut self.page else { return Err(PyValueError::new_err("the log is closed")) };
        change(&mut page.ends);
        lock(&self.memory).write(&self.subject, page).map_err(failed)
    }
}

/// BLAKE3, which Python's standard library lacks.
#[pyclass(module = "rhio_client")]
struct Hasher(Box<blake3::Hasher>);

#[pymethods]
impl Hasher {
    #[new]
    fn new() -> Self {
        Self(Box::default())
    }

    fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn hexdigest(&self) -> String {
        self.0.finalize().to_string()
    }
}

/// Python aligns objects to 16 bytes, and PyO3 does not check that a class needs no more.
fn add_class<T: PyClass>(module: &Bound<'_, PyModule>) -> PyResult<()> {
    const { assert!(align_of::<T>() <= 16) };
    module.add_class::<T>()
}

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("ForkedError", module.py().get_type::<ForkedError>())?;
    module.add("HEADER", HEADER)?;
    add_class::<Key>(module)?;
    add_class::<Signature>(module)?;
    add_class::<Verdict>(module)?;
    add_class::<Verifier>(module)?;
    add_class::<State>(module)?;
    add_class::<Log>(module)?;
    add_class::<Hasher>(module)?;
    module.add_function(wrap_pyfunction!(verify, module)?)
}
