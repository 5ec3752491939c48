//! A bucket subscription's stored checkpoint, with its prefix and its selection.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Operation, OperationError};
use rhio_core::object::deletes::Deletes;
use rhio_objects_proto::publisher::resume::Commits;
use rhio_objects_proto::subscriber::replica::{CatalogCopies, CatalogReplica};
use rhio_objects_proto::subscriber::transfer_plan::{Selector, TransferPlan};

use crate::{seeds, world};

/// A state stream with a checkpoint, and a catalog copy that has lost its operations.
struct State(Bytes);

impl Commits for State {
    type Error = !;

    async fn next(&mut self) -> Result<Option<(u64, Vec<Operation>)>, !> {
        Ok(None)
    }
}

impl CatalogCopies for State {
    type Error = !;
    type Commits = Self;
    type Note = ();

    async fn known(&self) -> Result<Vec<LogDescriptor>, !> {
        Ok(vec![LogDescriptor::bucket(world::author(), 1, "b")])
    }

    async fn read(&self, _: &LogDescriptor) -> Result<Self, !> {
        Ok(Self(Bytes::new()))
    }

    async fn settled(&self, _: LogId) -> Result<((), Option<Bytes>), !> {
        Ok(((), Some(self.0.clone())))
    }

    async fn begin(&self, _: &LogDescriptor) -> Result<(), !> {
        Ok(())
    }

    async fn discard(&self, _: LogId, _: u64, _: OperationError) -> Result<(), !> {
        Ok(())
    }
}

#[derive(Debug)]
struct Pin(Bytes);

impl Selector for Pin {
    fn selects(&self, key: &str) -> bool {
        key.as_bytes().starts_with(&self.0)
    }

    fn deletes_unselected(&self) -> bool {
        false
    }

    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(&self, encoded: &[u8]) -> Option<Arc<dyn Selector>> {
        Some(Arc::new(Self(Bytes::copy_from_slice(encoded))))
    }
}

/// Whatever a checkpoint says, it loads, and counts no entry as settled that the catalog lacks.
pub fn run(input: &[u8]) {
    let state = State(Bytes::copy_from_slice(input));
    let empty = || TransferPlan::new(Deletes::Follow).with_prefix("a/").with_selector(Arc::new(Pin("a/b".into())));
    let loading = pin!(CatalogReplica::load_in_memory(&state, empty, 0));
    let Poll::Ready(Ok(followed)) = loading.poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("nothing here waits");
    };
    assert_eq!((followed.plan.progress().count(), followed.plan.stored_objects()), (0, 0));
}

/// Each layout: progress alone, with a prefix, and with a selection.
pub fn seeds() -> Vec<Vec<u8>> {
    let field = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let layouts = |progress: Vec<u8>| {
        let prefixed = [b"\xffa/\xff", &progress[..]].concat();
        [[&[0xfe], &field(b"a/b")[..], &field(&progress), &prefixed].concat(), prefixed, progress]
    };
    seeds::progresses().into_iter().take(3).flat_map(layouts).collect()
}
