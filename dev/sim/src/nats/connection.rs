//! Connections to NATS: they delay and lose requests and responses, and break.
//!
//! Requests are executed in the order of sending. When a connection breaks, a prefix of the requests in flight is still
//! executed, sometimes with a gap, and no response arrives. A connection never reconnects. The daemon's destination
//! connections keep that rule too; requests that a library resends over its next connection are not modelled.

use crate::base::{MS, NodeId, ProcId, SECOND, US, name};
use crate::model::clients::{Client, ClientId, Lost, Request, RequestId, Response};
use crate::model::publish::{Rejection, Reply};
use crate::model::writes::Incident;
use crate::world::World;

/// How long a request waits for its response.
const TIMEOUT: u64 = SECOND;

impl World {
    /// Returns the connection and the id of the server's run; `None` while the server is down.
    pub(super) fn connect(&mut self, proc: ProcId, site: NodeId) -> Option<(ClientId, u64)> {
        if !self.sites[site].up {
            return None;
        }
        self.clients.next += 1;
        let id = self.clients.next;
        self.clients.all.insert(id, Client { proc, site, news: true, ..Client::default() });
        Some((id, self.sites[site].identity))
    }

    pub(super) fn client(&mut self, id: ClientId) -> &mut Client {
        self.clients.all.get_mut(&id).expect("connections are never removed")
    }

    pub(super) fn request(&mut self, id: ClientId, request: Request) -> RequestId {
        self.clients.next += 1;
        let ticket = self.clients.next;
        let now = self.now;
        let delay = self.rng.between(50 * US, 1500 * US);
        let is_lost = self.faulty && self.rng.chance(self.config.faults.lost_request);
        if self.client(id).lost {
            return ticket;
        }
        if !matches!(request, Request::Publish(_)) {
            self.after(TIMEOUT, move |w| w.answer(id, ticket, Err(Lost)));
        }
        let client = self.client(id);
        if client.broken || is_lost {
            self.drop_request(id, &request);
            return ticket;
        }
        client.pending.push_back((ticket, request));
        client.busy = client.busy.max(now + delay);
        let delay = client.busy - now;
        self.after(delay, move |w| w.execute(id, ticket));
        ticket
    }

    fn drop_request(&mut self, id: ClientId, request: &Request) {
        let Client { proc, site, .. } = *self.client(id);
        match request {
            Request::Publish(publish) => self.write_dropped(id, site, publish),
            _ => self.note(|| format!("process {proc}: a request gets lost")),
        }
    }

    /// Executes a request, and those that were sent before it.
    fn execute(&mut self, id: ClientId, last: RequestId) {
        while let Some((ticket, request)) = self.client(id).pending.pop_front_if(|(ticket, _)| *ticket <= last) {
            let site = self.client(id).site;
            let waiting = self.client(id).pending.len();
            let is_overrun = self.faulty && self.config.destination.max_buffered.is_some_and(|max| waiting >= max);
            match request {
                Request::Publish(publish) if is_overrun => {
                    self.note(|| format!("NATS {}: the ingest queue is full", name(site)));
                    self.write_dropped(id, site, &publish);
                    self.reply(id, publish.reply_to, Reply::Rejected(Rejection::Overrun));
                }
                Request::Publish(publish) => self.execute_publish(id, site, publish),
                request => {
                    let is_probe = matches!(request, Request::Probe);
                    let Some(response) = self.respond(site, request) else { continue };
                    let mut delay = self.rng.between(50 * US, 1500 * US);
                    if is_probe {
                        // It takes the path of the writes, so their replies arrive first.
                        delay += self.client(id).replied_at.saturating_sub(self.now);
                        // A batch whose last message was dropped never acknowledges the others.
                        if !std::mem::take(&mut self.client(id).batches).is_empty() {
                            self.ack_lost(id);
                        }
                    }
                    if self.faulty && self.rng.chance(self.config.faults.lost_answer) {
                        self.note(|| format!("NATS {}: a response gets lost", name(site)));
                    } else {
                        self.after(delay, move |w| w.answer(id, ticket, Ok(response)));
                    }
                }
            }
        }
    }

    fn answer(&mut self, id: ClientId, ticket: RequestId, answer: Result<Response, Lost>) {
        let client = self.client(id);
        if !client.lost {
            client.answers.entry(ticket).or_insert(answer);
            let proc = client.proc;
            self.wake(proc);
        }
    }

    /// Breaks connections, as a fault.
    pub fn break_clients(&mut self, which: impl Fn(&Client) -> bool) {
        let matching = self.clients.all.iter().filter(|(_, client)| !client.broken && which(client));
        for id in matching.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.break_client(id);
            let Client { site, claim, .. } = *self.client(id);
            if claim.is_some() {
                self.history.writes[site].record(self.now, Incident::Interrupted);
            }
        }
    }

    pub(super) fn break_client(&mut self, id: ClientId) {
        let client = self.client(id);
        if std::mem::replace(&mut client.broken, true) {
            return;
        }
        let site = client.site;
        let pending = std::mem::take(&mut client.pending);
        let executed = self.rng.below(pending.len() as u64 + 1);
        let gap = self.rng.chance(self.config.faults.hole).then(|| self.rng.below(executed));
        for (index, (_, request)) in (0..).zip(pending) {
            match request {
                request if index >= executed || Some(index) == gap => self.drop_request(id, &request),
                Request::Publish(publish) => self.execute_publish(id, site, publish),
                request => drop(self.respond(site, request)),
            }
        }
        let delay = self.rng.below(50 * MS);
        self.after(delay, move |w| w.lose(id));
    }

    /// The process notices that its connection is gone.
    pub(super) fn lose(&mut self, id: ClientId) {
        let client = self.client(id);
        client.lost = true;
        let Client { proc, site, .. } = *client;
        if !client.replies.is_empty() {
            self.history.writes[site].reply_lost(id);
        }
        self.wake(proc);
    }
}
