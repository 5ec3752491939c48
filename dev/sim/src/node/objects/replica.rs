//! A reader that lets others have what it holds of an author's catalog: its copy. Its objects they take from its bucket.
//!
//! Not modelled: forwarding grants, which the message scenarios have.

use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::log::session::Step;
use rhio_core::wire::{Batch, Frame, LogState, Pull};

use crate::base::MS;
use crate::exec::Cx;
use crate::nats::{Lost, Nats};
use crate::network::{Connection, Wire};
use crate::node::sending::{Operations, Over, head, leave, open, operations, receive_acks};
use crate::node::store::{catalog_copy_subject, catalogs_of};

/// How often the copy is polled.
const POLL_INTERVAL: u64 = 100 * MS;

/// Takes connections for as long as the process lives.
pub async fn accept(cx: Cx, author: PublicKey) {
    loop {
        let conn = Connection::accept(&cx).await;
        cx.spawn(streams(cx.clone(), conn, author));
    }
}

async fn streams(cx: Cx, conn: Connection, author: PublicKey) {
    while conn.check().is_ok() {
        match conn.accepted() {
            Some(wire) => cx.spawn(stream(cx.clone(), conn.clone(), wire, author)),
            None => cx.changed().await,
        }
    }
}

async fn stream(cx: Cx, conn: Connection, wire: Wire, author: PublicKey) {
    let nats = Nats::connect(&cx).await;
    let Err(Over) = match wire.receive() {
        Ok(Some(Frame::Seek { .. })) => tell(&cx, &nats, &conn, &wire, author).await,
        Ok(Some(Frame::Pull(pull))) => serve(&cx, &nats, &wire, author, pull).await,
        _ => Err(Over),
    };
    leave(&nats, &wire);
}

/// The newest catalog of which there is anything, as far as it is here.
async fn newest(nats: &Nats, author: PublicKey) -> Result<Option<LogState>, Lost> {
    for descriptor in catalogs_of(&nats.state(None).await?, author).into_iter().rev() {
        if let Some(last) = copy(nats, &descriptor).await?.into_values().next_back() {
            let (head, total) = (Some(last.head()), last.after());
            let through = Position::default();
            return Ok(Some(LogState {
                descriptor,
                closed: false,
                head,
                through,
                total,
                pending: None,
                consumed: false,
                settled: None,
            }));
        }
    }
    Ok(None)
}

async fn copy(nats: &Nats, descriptor: &LogDescriptor) -> Result<Operations, Lost> {
    let stored = nats.state(Some(catalog_copy_subject(descriptor.author, descriptor.id()))).await?;
    Ok(operations(&stored))
}

async fn tell(cx: &Cx, nats: &Nats, conn: &Connection, wire: &Wire, author: PublicKey) -> Result<!, Over> {
    let mut told = None;
    loop {
        conn.check()?;
        let Some(state) = newest(nats, author).await? else {
            cx.with(|w| w.forgetful.insert(cx.node));
            cx.touch();
            return Err(Over);
        };
        if wire.has_room() && told.as_ref() != Some(&state) {
            wire.send(&Frame::Logs(vec![state.clone()]));
            told = Some(state);
        }
        cx.sleep(POLL_INTERVAL).await;
    }
}

async fn serve(cx: &Cx, nats: &Nats, wire: &Wire, author: PublicKey, pull: Pull) -> Result<!, Over> {
    let known = catalogs_of(&nats.state(None).await?, author);
    let descriptor = known.into_iter().find(|descriptor| descriptor.id() == pull.log).ok_or(Over)?;
    let mut operations = copy(nats, &descriptor).await?;
    let mut session = open(&operations, &pull)?;
    loop {
        receive_acks(wire, &mut session)?;
        match session.step(head(&operations), None) {
            Step::Log(seq) if wire.has_room() => {
                let operation = operations.get(&seq).ok_or(Over)?;
                wire.send(&Frame::Batch(Batch::bare(operation.raw().clone())));
                session.sent(seq);
            }
            _ => {
                cx.sleep(POLL_INTERVAL).await;
                operations = copy(nats, &descriptor).await?;
            }
        }
    }
}
