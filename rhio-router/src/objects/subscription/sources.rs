//! The nodes that can be asked for a bucket's content now. [`Spread`] decides which one is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rhio_core::catalog::progress::Progress;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::spread::{Deferral, Request, Spread, Stock, WantedContent};
use rhio_core::wire::LogState;
use rhio_net::connection::Connection;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::runtime::clock::now_millis;

/// How often it is looked at whether a holder has what is waited for. It tells ten times a second.
const LOOK: Duration = Duration::from_millis(50);

/// All of them.
#[derive(Debug, Default)]
pub struct Sources(Mutex<Open>);

#[derive(Debug, Default)]
struct Open {
    spread: Spread,
    deferral: Deferral,
    /// What each one has.
    stocks: BTreeMap<PublicKey, Stock>,
    connections: BTreeMap<PublicKey, Connection>,
    /// How far each one has a catalog.
    heads: BTreeMap<PublicKey, (LogId, OpSeq)>,
    /// Who tells what there is.
    provider: Option<PublicKey>,
}

/// What a holder has, by what it says of a catalog.
fn stock(state: &LogState) -> Stock {
    Stock::Of(state.descriptor.id(), state.settled.clone().unwrap_or_default())
}

impl Sources {
    fn open(&self) -> MutexGuard<'_, Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A session begins: its provider can be asked, which has everything if it is the author.
    pub fn begin(&self, peer: PublicKey, connection: Connection, is_author: bool) {
        let mut open = self.open();
        // What a holder has is not known before it has told.
        let stock = if is_author { Stock::All } else { Stock::Of(LogId::from_bytes([0; 32]), Progress::default()) };
        (open.stocks, open.connections) = (BTreeMap::from([(peer, stock)]), BTreeMap::from([(peer, connection)]));
        (open.heads, open.provider) = (BTreeMap::new(), Some(peer));
    }

    /// The session is over.
    pub fn end(&self) {
        let open = &mut *self.open();
        (open.provider, open.heads) = (None, BTreeMap::new());
        open.deferral = Deferral::default();
        open.connections.clear();
        open.stocks.clear();
        open.spread.tidy(&open.stocks, now_millis());
    }

    /// Who tells what there is, and is asked for content too.
    pub fn provider(&self) -> Option<PublicKey> {
        self.open().provider
    }

    /// A holder says what it has.
    pub fn join(&self, peer: PublicKey, connection: &Connection, state: &LogState) {
        let mut open = self.open();
        open.stocks.insert(peer, stock(state));
        open.connections.insert(peer, connection.clone());
        match state.head {
            Some(head) => open.heads.insert(peer, (state.descriptor.id(), head.seq)),
            None => open.heads.remove(&peer),
        };
    }

    /// A node can't be asked any more.
    pub fn leave(&self, peer: &PublicKey) {
        let mut open = self.open();
        if open.provider.as_ref() != Some(peer) {
            open.stocks.remove(peer);
            open.connections.remove(peer);
            open.heads.remove(peer);
        }
    }

    /// How far the node has a catalog that has most of it.
    pub fn furthest(&self, log: LogId) -> Option<OpSeq> {
        self.open().heads.values().filter(|(of, _)| *of == log).map(|(_, seq)| *seq).max()
    }

    /// The author names the readers from whom small objects are to be taken.
    pub fn refer(&self, readers: &[PublicKey]) {
        self.open().deferral.referred = readers.to_vec();
    }

    /// Whom it has named.
    pub fn referred(&self) -> Vec<PublicKey> {
        self.open().deferral.referred.clone()
    }

    /// An entry is taken up, of so many that were received. Returns until when the author is spared, if it is.
    pub fn spares_until(&self, entry: u64, received: u64) -> Option<u64> {
        self.open().deferral.spares_until(entry, received, now_millis())
    }

    /// Waits for a holder to have content of so many bytes, as long as there is a point in it, and at most `until` then.
    pub async fn defer(&self, wanted: WantedContent, len: u64, until: u64) {
        // The clock may be set back meanwhile.
        let (begun, longest) = (Instant::now(), Duration::from_millis(until.saturating_sub(now_millis())));
        while begun.elapsed() < longest && self.waits(wanted, len) {
            tokio::time::sleep(LOOK).await;
        }
    }

    fn waits(&self, wanted: WantedContent, len: u64) -> bool {
        let open = &mut *self.open();
        open.deferral.waits(&open.stocks, (wanted, len), now_millis())
    }

    /// Asks somebody for so many bytes, but not who was `tried`.
    pub fn ask(
        self: &Arc<Self>,
        tried: &BTreeSet<PublicKey>,
        wanted: WantedContent,
        len: u64,
    ) -> Option<ContentSource> {
        let (now, open) = (now_millis(), &mut *self.open());
        let peer = open.spread.choose(&open.stocks, tried, (wanted, len), now)?;
        let connection = open.connections.get(&peer)?.clone();
        let request = open.spread.ask(peer, len, now);
        Some(ContentSource { sources: Arc::clone(self), peer, connection, place: None, request })
    }

    /// Whether it is worth while to ask somebody else for the rest.
    pub fn has_faster(&self, source: &ContentSource, tried: &BTreeSet<PublicKey>, wanted: WantedContent) -> bool {
        let open = self.open();
        open.spread.has_faster(&open.stocks, tried, (&source.request, wanted), now_millis())
    }

    /// A node did not give what it was asked for.
    pub fn failed(&self, peer: PublicKey) {
        self.open().spread.failed(peer, now_millis());
    }

    /// A node sent what nobody signed.
    pub fn lied(&self, peer: PublicKey) {
        self.open().spread.lied(peer, now_millis());
    }

    /// Whether it has done so lately.
    pub fn has_lied(&self, peer: &PublicKey) -> bool {
        self.open().spread.has_lied(peer, now_millis())
    }
}

/// A node that was asked for something. The request ends when this goes.
pub struct ContentSource {
    sources: Arc<Sources>,
    /// Which node.
    pub peer: PublicKey,
    /// The connection with it.
    pub connection: Connection,
    /// Among the streams that ask it for content.
    pub place: Option<OwnedSemaphorePermit>,
    request: Request,
}

impl ContentSource {
    /// So many bytes have come.
    pub fn came(&mut self, bytes: u64) {
        self.sources.open().spread.came(&mut self.request, bytes, now_millis());
    }
}

impl Drop for ContentSource {
    fn drop(&mut self) {
        self.sources.open().spread.end(&mut self.request, now_millis());
    }
}
