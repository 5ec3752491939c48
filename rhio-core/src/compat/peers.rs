//! Released method names of statements, peer tables and source selection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::id::PublicKey;
use crate::peers::address_book::{AddressBook, GossipState, RecordOutcome};
use crate::peers::advertisement::{Advertisements, PeerVersions, SignedAdvertisement};
use crate::peers::introduction::{Introduction, Introductions, SignedIntroduction};
use crate::peers::record::SignedPeerRecord;
use crate::sources::balancer::{Availability, Balancer, Request};
use crate::sources::providers::Providers;
use crate::statement::{Signed, Statement, StatementError};

impl<S: Statement> Signed<S> {
    #[deprecated(note = "use `read_cached`")]
    pub fn read_again(raw: Bytes, is_known: impl FnOnce(&PublicKey, &S) -> bool) -> Result<Self, StatementError> {
        Self::read_cached(raw, is_known)
    }

    #[deprecated(note = "use `statement`")]
    pub fn said(&self) -> &S {
        self.statement()
    }
}

impl AddressBook {
    #[deprecated(note = "use `receive`")]
    pub fn hear(&mut self, from: PublicKey, signed: SignedPeerRecord, now: u64) -> RecordOutcome {
        self.receive(from, signed, now)
    }

    #[deprecated(note = "use `set_own`")]
    pub fn say(&mut self, signed: SignedPeerRecord, now: u64) {
        self.set_own(signed, now)
    }

    #[deprecated(note = "use `known_records`")]
    pub fn said(&self) -> impl Iterator<Item = &Arc<SignedPeerRecord>> {
        self.known_records()
    }
}

impl GossipState {
    #[deprecated(note = "use `mark_known`")]
    pub fn has(&mut self, signed: &SignedPeerRecord) {
        self.mark_known(signed)
    }
}

impl Advertisements {
    #[deprecated(note = "use `receive`")]
    pub fn hear(&mut self, from: PublicKey, signed: SignedAdvertisement, now: u64) -> bool {
        self.receive(from, signed, now)
    }
}

impl PeerVersions {
    #[deprecated(note = "use `mark_known`")]
    pub fn has(&mut self, signed: &SignedAdvertisement) {
        self.mark_known(signed)
    }
}

impl Introduction {
    #[deprecated(note = "use `should_replace`")]
    pub fn is_news_after(&self, before: &Self) -> bool {
        self.should_replace(before)
    }
}

impl Introductions {
    #[deprecated(note = "use `receive`")]
    pub fn hear(&mut self, from: PublicKey, signed: SignedIntroduction, now: u64) -> bool {
        self.receive(from, signed, now)
    }

    #[deprecated(note = "use `to_forward`")]
    pub fn to_hand_on(&self, holder: &PublicKey, is_listed: bool, now: u64) -> Option<Bytes> {
        self.to_forward(holder, is_listed, now)
    }
}

impl Balancer {
    #[deprecated(note = "use `received`")]
    pub fn came(&mut self, request: &mut Request, bytes: u64, now: u64) {
        self.received(request, bytes, now)
    }

    #[deprecated(note = "use `ban`")]
    pub fn lied(&mut self, peer: PublicKey, now: u64) {
        self.ban(peer, now)
    }

    #[deprecated(note = "use `is_banned`")]
    pub fn has_lied(&self, peer: &PublicKey, now: u64) -> bool {
        self.is_banned(peer, now)
    }

    #[deprecated(note = "use `prune`")]
    pub fn tidy(&mut self, open: &BTreeMap<PublicKey, Availability>, now: u64) {
        self.prune(open, now)
    }
}

impl Providers {
    #[deprecated(note = "use `author_backoff`")]
    pub fn author_rests(&self, now: u64) -> u64 {
        self.author_backoff(now)
    }

    #[deprecated(note = "use `ban`")]
    pub fn lied(&mut self, peer: PublicKey, now: u64) {
        self.ban(peer, now)
    }
}
