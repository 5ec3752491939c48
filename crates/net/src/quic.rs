//! One interface to the two kinds of QUIC connection: iroh's, and the plain ones that are dialled for metered links.

use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use iroh::{EndpointId, TransportAddr};
use noq::{AcceptBi, AcceptUni, ConnectionError, ConnectionStats, OpenBi, OpenUni, PathId, VarInt};

#[derive(Clone, Debug)]
pub(crate) enum Quic {
    Iroh(iroh::endpoint::Connection),
    /// It has one path, and neither NAT traversal nor a relay. The peer sees it as any other connection.
    Plain(noq::Connection, EndpointId),
}

/// A handle that does not keep the connection open.
#[derive(Debug)]
pub(crate) enum WeakQuic {
    Iroh(iroh::endpoint::WeakConnectionHandle),
    Plain(noq::WeakConnectionHandle, EndpointId),
}

#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) remote: TransportAddr,
    pub(crate) rtt: Duration,
    is_selected: bool,
}

/// Evaluates an expression that is valid for either kind.
macro_rules! either {
    ($quic:expr, $connection:ident => $call:expr) => {
        match $quic {
            Quic::Iroh($connection) => $call,
            Quic::Plain($connection, _) => $call,
        }
    };
}

impl Quic {
    pub(crate) fn remote_id(&self) -> EndpointId {
        match self {
            Self::Iroh(connection) => connection.remote_id(),
            Self::Plain(_, remote) => *remote,
        }
    }

    pub(crate) fn downgrade(&self) -> WeakQuic {
        match self {
            Self::Iroh(connection) => WeakQuic::Iroh(connection.weak_handle()),
            Self::Plain(connection, remote) => WeakQuic::Plain(connection.weak_handle(), *remote),
        }
    }

    /// The open paths.
    pub(crate) fn paths(&self) -> Vec<Path> {
        match self {
            Self::Iroh(connection) => {
                let paths = connection.paths();
                let paths = paths.iter().map(|path| Path {
                    remote: path.remote_addr().clone(),
                    rtt: path.rtt(),
                    is_selected: path.is_selected(),
                });
                paths.collect()
            }
            Self::Plain(connection, _) => {
                let path = connection.path(PathId::ZERO).and_then(|path| {
                    let remote = TransportAddr::Ip(path.remote_address().ok()?);
                    Some(Path { remote, rtt: path.stats().rtt, is_selected: true })
                });
                path.into_iter().collect()
            }
        }
    }

    /// The path that carries the data, or any other while none is selected.
    pub(crate) fn selected_path(&self) -> Option<Path> {
        self.paths().into_iter().min_by_key(|path| !path.is_selected)
    }

    pub(crate) fn is_relayed(&self) -> bool {
        self.selected_path().is_some_and(|path| path.remote.is_relay())
    }

    /// Yields whenever the paths have changed. It ends with the connection, and at once for a plain one.
    pub(crate) fn path_changes(&self) -> BoxStream<'static, ()> {
        match self {
            Self::Iroh(connection) => connection.path_events().map(drop).boxed(),
            Self::Plain(..) => stream::empty().boxed(),
        }
    }

    /// The RTT of the slowest path.
    pub(crate) fn max_rtt(&self) -> Duration {
        self.paths().iter().map(|path| path.rtt).max().unwrap_or_default()
    }

    pub(crate) fn stable_id(&self) -> usize {
        either!(self, connection => connection.stable_id())
    }

    pub(crate) fn stats(&self) -> ConnectionStats {
        either!(self, connection => connection.stats())
    }

    #[cfg(test)]
    pub(crate) fn congestion_state(&self, path: PathId) -> Option<Box<dyn noq::congestion::Controller>> {
        either!(self, connection => connection.congestion_state(path))
    }

    pub(crate) fn set_receive_window(&self, window: VarInt) {
        either!(self, connection => connection.set_receive_window(window));
    }

    pub(crate) fn open_bi(&self) -> OpenBi<'_> {
        either!(self, connection => connection.open_bi())
    }

    pub(crate) fn accept_bi(&self) -> AcceptBi<'_> {
        either!(self, connection => connection.accept_bi())
    }

    pub(crate) fn open_uni(&self) -> OpenUni<'_> {
        either!(self, connection => connection.open_uni())
    }

    pub(crate) fn accept_uni(&self) -> AcceptUni<'_> {
        either!(self, connection => connection.accept_uni())
    }

    pub(crate) async fn closed(&self) -> ConnectionError {
        either!(self, connection => connection.closed().await)
    }

    pub(crate) fn close_reason(&self) -> Option<ConnectionError> {
        either!(self, connection => connection.close_reason())
    }

    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        either!(self, connection => connection.close(code, reason));
    }
}

impl WeakQuic {
    pub(crate) fn upgrade(&self) -> Option<Quic> {
        match self {
            Self::Iroh(weak) => weak.upgrade().map(Quic::Iroh),
            Self::Plain(weak, remote) => weak.upgrade().map(|connection| Quic::Plain(connection, *remote)),
        }
    }
}
