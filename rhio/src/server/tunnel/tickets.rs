//! Admits each tunnelled request at most once, and only shortly after its caller reached this leader. A ticket holds a reading
//! of the leader's own monotonic clock, so the instances' clocks need not agree.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::server::class::Class;

const LIFETIME: Duration = Duration::from_secs(5);
/// Requests admitted within one lifetime. Other reads have twice the limit of collections and commands three times, so that
/// applications cannot lock out the status, nor reads the operators.
const MAX_ADMITTED: usize = 32 * 1024;

/// Proof that a request is recent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ticket {
    issuer: u128,
    issued: Duration,
}

/// Issues tickets and remembers the requests that may still have a valid one. Times are measured from any fixed instant.
pub struct Tickets {
    issuer: u128,
    admitted: HashSet<u128>,
    by_age: VecDeque<(Duration, u128)>,
}

impl Tickets {
    /// `issuer` must be random.
    pub fn new(issuer: u128) -> Self {
        Self { issuer, admitted: HashSet::new(), by_age: VecDeque::new() }
    }

    pub fn issue(&self, now: Duration) -> Ticket {
        Ticket { issuer: self.issuer, issued: now }
    }

    /// Whether a request is new. Any other must get no reply: its original may be running, and a refusal would cause a retry.
    pub fn admit(&mut self, id: u128, ticket: Ticket, class: Class, now: Duration) -> bool {
        let is_expired = |since: Duration| now.saturating_sub(since) > LIFETIME;
        while let Some((_, old)) = self.by_age.front().filter(|(at, _)| is_expired(*at)) {
            self.admitted.remove(old);
            self.by_age.pop_front();
        }
        let limit = match class {
            Class::Collection => MAX_ADMITTED,
            Class::Read | Class::LongPoll | Class::Transfer => 2 * MAX_ADMITTED,
            Class::Command => 3 * MAX_ADMITTED,
        };
        let has_room = self.admitted.len() < limit;
        let is_new = has_room && ticket.issuer == self.issuer && !is_expired(ticket.issued) && self.admitted.insert(id);
        if is_new {
            self.by_age.push_back((now, id));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_admitted_once_by_its_issuer_while_its_ticket_is_valid() {
        let (mut tickets, at) = (Tickets::new(1), Duration::from_secs);
        let ticket = tickets.issue(at(10));
        assert!(!Tickets::new(2).admit(7, ticket, Class::Command, at(10)));
        assert!(tickets.admit(7, ticket, Class::Command, at(10)));
        assert!((10..30).all(|now| !tickets.admit(7, ticket, Class::Command, at(now))));
        assert!(!tickets.admit(8, ticket, Class::Command, at(30)) && tickets.admitted.is_empty());

        let ticket = tickets.issue(at(30));
        for class in [Class::Collection, Class::Read] {
            let admitted = (0..3 * MAX_ADMITTED as u128).filter(|id| tickets.admit(*id, ticket, class, at(30))).count();
            assert_eq!(admitted, MAX_ADMITTED);
        }
        assert!(tickets.admit(u128::MAX, ticket, Class::Command, at(30)));
    }
}
