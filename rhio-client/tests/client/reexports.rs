//! The released shape of the types that rhio-client re-exports from other crates, which `cargo-semver-checks` does not follow.
//!
//! The test is that this file compiles. Patterns are exhaustive wherever an application's can be, so an added field or variant
//! fails it too.

#![allow(dead_code, reason = "the functions are only compiled")]

use std::borrow::Cow;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use rhio_client::{
    AskError, BLOB, BlobHash, ClientCert, Credentials, Flaw, Identity, IdentityError, Invalid, Kept, MappingError,
    MemoryError, Nats, OpHash, Place, Proof, PublicKey, SubjectMapping, Tls, Unsendable,
};
use rhio_core::secret::Secret;
use serde::Serialize;
use serde::de::DeserializeOwned;

fn is<T>(_: T) {}
fn is_shareable<T: Clone + Debug + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
fn is_value<T: Clone + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
fn is_copy<T: Copy>() {}
fn is_error<T: Error + Send + Sync + Unpin + 'static>() {}
fn is_id<T: Copy + Ord + Hash + Display + FromStr<Err: Error> + Serialize + DeserializeOwned>() {}

fn traits() {
    is_shareable::<Identity>();
    is_value::<(BlobHash, OpHash, PublicKey, Place, Proof, SubjectMapping, Kept)>();
    is_value::<(Nats, Credentials, Tls, ClientCert)>();
    is_value::<(AskError, Flaw, Invalid, MappingError, MemoryError, Unsendable)>();
    is_copy::<(Place, Proof)>();
    is_id::<BlobHash>();
    is_id::<OpHash>();
    is_id::<PublicKey>();
    is_error::<AskError>();
    is_error::<Flaw>();
    is_error::<IdentityError>();
    is_error::<Invalid>();
    is_error::<MappingError>();
    is_error::<MemoryError>();
    is_error::<Unsendable>();
}

fn ids(blob: BlobHash, operation: OpHash, key: PublicKey) {
    is::<[&[u8; 32]; 3]>([blob.as_bytes(), operation.as_bytes(), key.as_bytes()]);
    is::<[String; 3]>([blob.short(), operation.short(), key.short()]);
    is::<BlobHash>(BlobHash::from_bytes([0; 32]));
    is::<OpHash>(OpHash::from_bytes([0; 32]));
    is::<Result<PublicKey, _>>(PublicKey::from_bytes([0; 32]));
}

fn proof(Proof { signer, head, backlink, time }: Proof) {
    is::<(PublicKey, u64, OpHash, Option<OpHash>, u64)>((signer, head.seq.0, head.hash, backlink, time));
}

fn invalid(Invalid { claimed, why }: Invalid) {
    is::<Option<PublicKey>>(claimed);
    match why {
        Flaw::Subject(subject) => is::<String>(subject),
        Flaw::Signatures | Flaw::Unreadable | Flaw::Signature | Flaw::Headers | Flaw::Payload => {}
    }
}

fn place(place: Place) {
    is::<bool>(place.is_good());
    match place {
        Place::First(number) | Place::Gap(number) => is::<u64>(number),
        Place::Next | Place::Late | Place::Repeated | Place::Forked | Place::Unfollowed => {}
    }
}

fn subject_mapping(mapping: SubjectMapping, error: MappingError) {
    is::<[Result<SubjectMapping, MappingError>; 2]>([SubjectMapping::new("a", "b"), mapping.to_string().parse()]);
    is::<[&str; 2]>([mapping.subject(), mapping.local_subject()]);
    let _ = |message| is::<Cow<'_, [u8]>>(SubjectMapping::resolve(&[], message));
    let _ = |message| is::<Option<SubjectMapping>>(SubjectMapping::suggest(&[], message));
    is::<[MappingError; 2]>([MappingError::Syntax, MappingError::Ambiguous]);
    is::<bool>(matches!(error, MappingError::Source(_) | MappingError::Local(_) | MappingError::NotInvertible(_)));
}

fn headers(error: Unsendable) {
    is::<&'static str>(BLOB);
    match error {
        Unsendable::Name(name) | Unsendable::Value(name) => is::<String>(name),
        Unsendable::Blob => {}
    }
}

fn identity(identity: Identity, error: IdentityError) {
    is::<[PublicKey; 2]>([identity.public_key(), identity.signing_key().verifying_key().into()]);
    is::<(PathBuf, bool, Option<String>)>((identity.path, identity.generated, identity.warning));
    match error {
        IdentityError::Missing(path) | IdentityError::Exists(path) => is::<PathBuf>(path),
        IdentityError::Content { path, found } => is::<(PathBuf, String)>((path, found)),
        IdentityError::Read { path, source } | IdentityError::Write { path, source } => {
            is::<(PathBuf, io::Error)>((path, source));
        }
    }
}

fn memory_error(error: MemoryError) {
    match error {
        MemoryError::File { path, reason } => is::<(PathBuf, String)>((path, reason)),
        MemoryError::Busy(path) => is::<PathBuf>(path),
        MemoryError::Subjects => {}
    }
}

fn ask_error(error: AskError) {
    match error {
        AskError::Connect(cause) => is::<AskError>(cause.into()),
        AskError::Lost(cause) => is::<AskError>(cause.into()),
        AskError::Write(cause) => is::<AskError>(cause.into()),
        AskError::Denied(_) => {}
        AskError::TimedOut(after) => is::<Duration>(after),
    }
}

fn kept(Kept { stream, seq, repeated }: Kept) {
    is::<(String, u64, bool)>((stream, seq, repeated));
}

fn nats() {
    is::<fn(&mut Nats)>(Nats::handshake_first);
    let Nats { endpoint, credentials, tls, inbox_prefix, domain, state } = Nats::default();
    is::<(Option<Credentials>, Option<Tls>, String, Option<String>)>((credentials, tls, inbox_prefix, domain));
    is::<(String, u8, _, Option<u64>)>((state.stream, state.replicas, state.storage, state.max_bytes));
    for server in endpoint {
        is::<(String, String, bool)>((server.url(), server.to_string(), server.is_websocket()));
        is::<(bool, String, u16, _)>((server.tls, server.host, server.port, server.transport));
    }
}

fn credentials(credentials: Credentials) {
    match credentials {
        Credentials::UserPassword { username, password } => is::<(String, Secret)>((username, password)),
        Credentials::Token(secret) | Credentials::Nkey(secret) => is::<Secret>(secret),
        Credentials::CredsFile(path) => is::<PathBuf>(path),
    }
}

fn tls(ClientCert { cert, key }: ClientCert) {
    let Tls { ca, client } = Tls::default();
    is::<(Option<PathBuf>, Option<ClientCert>, PathBuf, PathBuf)>((ca, client, cert, key));
}
