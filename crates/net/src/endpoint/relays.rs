//! The endpoint's relays: their background tasks, their proxy's credentials, and the dial of a node that is only invited.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{OptionFuture, join_all, select_ok};
use iroh::endpoint::Builder;
use iroh::tls::CaTlsConfig;
use iroh::{EndpointAddr, RelayMode, RelayUrl, TransportAddr};
use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, watch};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::error::NetworkError;
use super::registry::ConnectionRegistry;
use super::settings::Transport;
use super::{Network, builder, dial};
use crate::connection::Connection;
use crate::protocol::sponsorship::{Invited, Pass};
use crate::relay::failure::RelayFailure;
use crate::relay::proxy::RelayProxy;
use crate::relay::route::Route;
use crate::relay::tunnel::HttpProxy;
use crate::relay::{self, metered, monitor, sponsor};

#[derive(Debug)]
pub(super) struct Relays {
    routes: Arc<[Route]>,
    /// iroh connects through this local HTTP proxy. Without it, a relay that is down would block the others.
    proxy: Option<RelayUrl>,
    /// That proxy's [`RelayProxy::logins`].
    logins: Arc<RwLock<()>>,
    roots: CaTlsConfig,
    is_metered: bool,
    failures: monitor::Failures,
    invited: watch::Sender<Option<Invited>>,
    rotated: Notify,
}

impl Relays {
    /// The caller runs the proxy, which exists if there is a relay.
    pub(super) async fn bind(transport: &Transport) -> Result<(Self, Option<RelayProxy>), NetworkError> {
        let routes = relay::routes(&transport.relays, &transport.proxies, &transport.relay_roots, transport.metered);
        let routes = routes.map_err(NetworkError::library)?;
        let proxy = OptionFuture::from((!routes.is_empty()).then(|| RelayProxy::bind(Arc::clone(&routes)))).await;
        let proxy = proxy.transpose().map_err(NetworkError::library)?;
        let relays = Self {
            routes,
            proxy: proxy.as_ref().map(|proxy| proxy.address.clone()),
            logins: proxy.as_ref().map(|proxy| Arc::clone(&proxy.logins)).unwrap_or_default(),
            roots: CaTlsConfig::default().with_extra_roots(transport.relay_roots.iter().cloned()),
            is_metered: transport.metered,
            failures: monitor::Failures::default(),
            invited: watch::Sender::default(),
            rotated: Notify::new(),
        };
        Ok((relays, proxy))
    }

    pub(super) fn configure(&self, builder: Builder) -> Builder {
        let Some(proxy) = &self.proxy else { return builder.relay_mode(RelayMode::Disabled) };
        builder
            .proxy_url(proxy.clone().into())
            .relay_mode(RelayMode::Custom(self.routes.iter().map(Route::config).collect()))
            .ca_tls_config(self.roots.clone())
    }

    /// A peer may be at any of them.
    pub(super) fn addresses(&self) -> impl Iterator<Item = TransportAddr> {
        self.routes.iter().map(|route| TransportAddr::Relay(route.url().clone()))
    }

    /// Runs until it is dropped.
    pub(super) async fn run(self: Arc<Self>, endpoint: iroh::Endpoint, registry: Arc<ConnectionRegistry>) {
        let key = signing_key(&endpoint);
        let post = |route| sponsor::keep_posted(&endpoint, route, &key, self.invited.subscribe());
        let ration =
            || metered::ration_address_discovery(endpoint.clone(), Arc::clone(&self.routes), || registry.has_relayed());
        let follow_rotations = async {
            loop {
                self.rotated.notified().await;
                monitor::choose_again(&endpoint, &self.routes).await;
            }
        };
        tokio::select! {
            () = follow_rotations => {}
            _ = async {
                tokio::join!(
                    monitor::keep_connected(&endpoint, &self.routes, &self.failures),
                    join_all(self.routes.iter().map(post)),
                    OptionFuture::from(self.is_metered.then(ration)),
                )
            } => {}
        }
    }
}

/// The endpoint of a join. While it lives, the node's own endpoint does not log in to a relay and displace it there.
pub(crate) struct JoinEndpoint {
    _endpoint: iroh::Endpoint,
    _proxy: DropGuard,
    _logins: OwnedRwLockWriteGuard<()>,
}

fn signing_key(endpoint: &iroh::Endpoint) -> SigningKey {
    SigningKey::from_bytes(&endpoint.secret_key().to_bytes())
}

impl Network {
    /// Whether a relay is configured, so that a node can be dialled without an address.
    pub(crate) fn has_relays(&self) -> bool {
        !self.shared.relays.routes.is_empty()
    }

    /// The relays' URLs, without credentials.
    pub(crate) fn relays(&self) -> Vec<String> {
        self.shared.relays.routes.iter().map(|route| route.url().origin().ascii_serialization()).collect()
    }

    pub(super) fn is_at_relay(&self) -> bool {
        relay::proxy::is_online(&self.inner)()
    }

    /// Why each relay fails, while this node is connected to none.
    pub fn relay_failures(&self) -> Vec<RelayFailure> {
        self.shared.relays.failures.lock().clone()
    }

    /// Applies new credentials of the proxies that are in use. Open connections stay.
    pub fn rotate_proxy_logins(&self, proxies: &BTreeMap<String, HttpProxy>) {
        let relays = &self.shared.relays;
        if relay::rotate_logins(&relays.routes, proxies) {
            relays.rotated.notify_one();
        }
    }

    /// Sets the nodes that a relay should admit on this node's word.
    pub(crate) fn set_invited(&self, invited: Invited) {
        let current = &self.shared.relays.invited;
        current.send_if_modified(|current| current.replace(invited.clone()) != Some(invited));
    }

    /// Has the relays admit this node for an invite, and dials the inviter through them. `None` if none does, or this node
    /// is connected already.
    ///
    /// It uses an endpoint of its own, which must outlive the connection. A refused one waits up to 32 s before it retries.
    pub(crate) async fn dial_invited(&self, inviter: PublicKey, pass: Pass) -> Option<(Connection, JoinEndpoint)> {
        let relays = &self.shared.relays;
        // Locked before the claim, which would let a login succeed.
        let logins = OptionFuture::from((!self.is_at_relay()).then(|| Arc::clone(&relays.logins).write_owned())).await;
        let key = signing_key(&self.inner);
        let claim = async |route: &Route| route.claim(&key, pass).await.then_some(()).ok_or(());
        let claims: Vec<_> = relays.routes.iter().map(|route| Box::pin(claim(route))).collect();
        let (_, other_claims) = OptionFuture::from((!claims.is_empty()).then(|| select_ok(claims))).await?.ok()?;
        let dialling = async {
            let logins = logins.filter(|_| !self.is_at_relay())?;
            let proxy = RelayProxy::bind(Arc::clone(&relays.routes)).await.ok()?;
            let builder = builder(self.inner.secret_key().clone(), &self.alpns, &self.windows);
            let builder = relays.configure(builder).proxy_url(proxy.address.clone().into());
            let stop = CancellationToken::new();
            tokio::spawn(proxy.run(|| false, stop.clone()));
            let proxy = stop.drop_guard();
            let endpoint = builder.clear_ip_transports().bind().await.ok()?;
            let id = iroh::PublicKey::from_bytes(inviter.as_bytes()).ok()?;
            let target = EndpointAddr::from_parts(id, relays.addresses());
            let connection = timeout(dial::DIAL_TIMEOUT, self.handshake(&endpoint, None, target, false)).await;
            Some((connection.ok()?.ok()?, JoinEndpoint { _endpoint: endpoint, _proxy: proxy, _logins: logins }))
        };
        // The inviter may be at another relay than the first that responds.
        let mut dialling = Box::pin(dialling);
        tokio::select! {
            dialled = &mut dialling => dialled,
            _ = join_all(other_claims) => dialling.await,
        }
    }
}
