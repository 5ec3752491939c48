//! The server's side of a work queue. Single deliveries and acknowledgements get lost.

use crate::base::{NodeId, name};
use crate::model::clients::{QueueRequest, Response};
use crate::world::World;

impl World {
    pub(super) fn execute_on_queue(&mut self, site: NodeId, request: QueueRequest) -> Response {
        let queue = self.config.queue.clone().expect("a run with a queue");
        let server = &mut self.sites[site];
        match request {
            QueueRequest::ConsumerInfo => {}
            QueueRequest::Pull(max) => {
                let deliver = || server.consumer.deliver(&server.data, &queue, self.now, &mut self.rng);
                let mut deliveries: Vec<_> = std::iter::from_fn(deliver).take(max).collect();
                deliveries.retain(|delivery| {
                    let is_lost = self.faulty && self.rng.chance(queue.lost_delivery);
                    let fate = if is_lost { "loses a delivery of" } else { "delivers" };
                    self.note(|| format!("NATS {}: the consumer {fate} {}", name(site), delivery.message.seq));
                    !is_lost
                });
                return Response::Deliveries(deliveries);
            }
            QueueRequest::Read { from, max } => {
                let data = &server.data;
                let messages = data.from(from).filter(|message| queue.matches(&message.subject)).take(max);
                return Response::Messages(messages.cloned().collect(), data.info(server.data_raft.leader(self.now)));
            }
            QueueRequest::Ack(_) if self.faulty && self.rng.chance(queue.lost_ack) => {}
            QueueRequest::Ack(seq) => {
                server.consumer.unacknowledged.remove(&seq);
                if let Some(message) = server.data.delete(seq) {
                    self.note(|| format!("NATS {}: data {seq} is acknowledged", name(site)));
                    self.history.consumed(site, &message, &self.sites);
                }
            }
            QueueRequest::Forget(passed) => server.consumer.unacknowledged.retain(|seq, _| !passed.contains(seq)),
            QueueRequest::Redeliver => server.consumer.unacknowledged.values_mut().for_each(|due| *due = 0),
        }
        Response::Consumer(self.sites[site].consumer.clone())
    }
}
