//! Runs the listings that subscribers request, and tells them when the catalog has what those have found. A new request
//! restarts the procedure, which then serves the earlier requests too.

use super::Scanner;
use crate::publication::listing_request::{ListingResponse, ListingState, Ticket};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// A running listing began too early to count.
    Requested,
    Listing,
    Publishing,
    /// Tickets that are not published have failed.
    Ended,
}

pub(super) struct RequestedListing {
    latest: Ticket,
    /// The number of the last ticket whose changes are in the catalog.
    published: u64,
    phase: Phase,
    pub pages: u64,
}

impl RequestedListing {
    pub fn new() -> Self {
        let latest = Ticket { scan: fastrand::u64(..), number: 0 };
        Self { latest, published: 0, phase: Phase::Ended, pages: 0 }
    }
}

impl Scanner {
    /// The progress of this ticket's listing. Without a valid ticket, it issues one. The catalog's end must be published.
    pub fn poll_listing(&mut self, ticket: Option<Ticket>) -> ListingResponse {
        let latest = self.requested.latest;
        let ticket = ticket.filter(|ticket| ticket.scan == latest.scan && (1..=latest.number).contains(&ticket.number));
        let ticket = ticket.unwrap_or_else(|| self.issue_ticket());
        ListingResponse { ticket, state: self.listing_state(ticket) }
    }

    fn issue_ticket(&mut self) -> Ticket {
        self.listings.list_now();
        self.requested.phase = Phase::Requested;
        self.requested.latest.number += 1;
        self.requested.latest
    }

    fn listing_state(&mut self, ticket: Ticket) -> ListingState {
        let published = ListingState::Published { skipped: self.unreplicable };
        match self.requested.phase {
            _ if ticket.number <= self.requested.published => published,
            Phase::Requested | Phase::Listing => ListingState::Listing { pages: self.requested.pages },
            Phase::Ended => ListingState::Failed,
            Phase::Publishing => {
                let changes = self.scheduler.poll_catch_up(&self.publication.inventory()) as u64;
                if self.is_index_failed() {
                    return ListingState::Failed;
                }
                if changes > 0 {
                    return ListingState::Publishing { changes, is_reading: !self.requests.is_empty() };
                }
                self.requested.published = self.requested.latest.number;
                self.requested.phase = Phase::Ended;
                published
            }
        }
    }

    /// A listing is about to start.
    pub(super) fn begin_requested_listing(&mut self) {
        if matches!(self.requested.phase, Phase::Requested | Phase::Listing) {
            self.requested.phase = Phase::Listing;
            self.scheduler.begin_catch_up();
        }
    }

    /// A listing has ended, and has set the publication to waiting if it has failed or cannot be trusted.
    pub(super) fn end_requested_listing(&mut self) {
        match self.requested.phase {
            Phase::Requested | Phase::Listing if self.publication.status.is_waiting() => {
                self.requested.phase = Phase::Ended;
                self.scheduler.cancel_catch_up();
            }
            Phase::Listing => self.requested.phase = Phase::Publishing,
            Phase::Requested | Phase::Publishing | Phase::Ended => {}
        }
    }
}
