//! How a stream's leader executes requests.

use crate::base::{MS, NodeId, US, name};
use crate::model::clients::{Request, Response, Which};
use crate::model::history::operations_of;
use crate::model::stream::{Leadership, Message, Stream};
use crate::world::World;

/// Responds to a request from a copy of a stream; `None` unless the request is a read.
pub(super) fn read(stream: &Stream, leader: Option<Leadership>, request: &Request) -> Option<Response> {
    let messages = match request {
        Request::Info(_) => return Some(Response::Info(stream.info(leader))),
        Request::Get(_, seq) => stream.get(*seq).cloned().into_iter().collect(),
        Request::After(time) => stream.from(0).find(|message| message.time > *time).cloned().into_iter().collect(),
        Request::Read { from, max, subject, .. } => {
            let wanted = |message: &&Message| subject.as_ref().is_none_or(|subject| *subject == *message.subject);
            stream.from(*from).filter(wanted).take(*max).cloned().collect()
        }
        _ => return None,
    };
    Some(Response::Messages(messages, stream.info(leader)))
}

impl World {
    pub(super) fn execute_request(&mut self, site: NodeId, request: Request) -> Response {
        let which = request.stream();
        let leader = self.sites[site].raft(which).leader(self.now);
        match request {
            Request::Queue(request) => self.execute_on_queue(site, request),
            Request::Probe => Response::Info(self.sites[site].data.info(leader)),
            Request::Append { subject, payload, expected } => {
                let now = self.stamp();
                let Ok(message) = self.sites[site].state.append(now, &subject, Vec::new(), payload, expected) else {
                    self.note(|| format!("NATS {}: State refuses {subject}", name(site)));
                    return Response::Refused;
                };
                self.note(|| format!("NATS {}: State stores {} {subject}", name(site), message.seq));
                self.stored(site, which, &message);
                Response::Stored(message.seq)
            }
            Request::Delete(_, seq) => {
                if let Some(message) = self.sites[site].stream_mut(which).delete(seq) {
                    self.note(|| format!("NATS {}: {which:?} deletes {seq}", name(site)));
                    match which {
                        Which::State => self.history.state_gone(site, &message),
                        Which::Data => self.history.displaced(site, &message),
                    }
                }
                Response::Deleted
            }
            Request::Purge(subject, below) => {
                for message in self.sites[site].state.purge(&subject, below) {
                    self.history.state_gone(site, &message);
                }
                self.note(|| format!("NATS {}: purges {subject} below {below}", name(site)));
                Response::Deleted
            }
            request => read(self.sites[site].stream(which), leader, &request).expect("a read"),
        }
    }

    /// Passes a stored message to the checker, and to the stream's consumers.
    pub fn stored(&mut self, site: NodeId, which: Which, message: &Message) {
        if which == Which::State {
            self.history.state_stored(site, message, &self.sites);
            self.objects.catalogs.stored(site, message.seq, operations_of(message));
            for operation in operations_of(message) {
                self.objects.signed(site, message, operation.author(), operation.entries());
            }
            return;
        }
        self.history.data_stored(site, message);
        self.dispatch_job(site, message);
        self.wake_consumers(site);
    }

    pub(super) fn wake_consumers(&mut self, site: NodeId) {
        let mut procs = Vec::new();
        for client in self.clients.all.values_mut().filter(|client| client.site == site && !client.broken) {
            client.news = true;
            procs.push(client.proc);
        }
        for proc in procs {
            let delay = self.rng.between(50 * US, 2 * MS);
            self.after(delay, move |w| w.wake(proc));
        }
    }

    /// A fault has removed a message from a state stream.
    pub fn state_gone(&mut self, site: NodeId, message: &Message) {
        self.history.state_gone(site, message);
        for operation in operations_of(message) {
            self.objects.forgotten(site, operation.author(), operation.entries());
        }
    }
}
