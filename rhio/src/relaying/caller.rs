//! One connection of a node that was admitted.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::BytesMut;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use rhio_core::wire::relay::{RelayFrame, ping, read};
use tokio::time::timeout;
use tokio_websockets::Message;

use super::allowance::Allowance;
use super::exchange::{Key, Outbox, Own, Waiting};
use super::greeting::Socket;
use super::house::House;
use super::login::Binding;

/// A node that has said nothing for so long is asked whether it is there. It asks too, when it hears nothing for 15 s.
const SILENCE: Duration = Duration::from_secs(15);
/// How often it is asked before it is taken for gone.
const ASKED: u32 = 2;
/// How long a message may take to leave. The system keeps some megabytes, so this is a connection that stands still.
const STUCK: Duration = Duration::from_secs(10);
/// Nodes that are remembered as having been sent something.
const MAX_REMEMBERED: usize = 4096;

/// Hands on what a node says, and tells it what others say, until it leaves.
pub(super) async fn serve(socket: Socket, node: Key, binding: Binding, house: &House) -> Result<()> {
    let (outbox, waiting) = Outbox::new();
    let own = outbox.own();
    let number = house.exchange.enter(node, outbox, binding != Binding::Unbound);
    let (sink, stream) = socket.split();
    let mut sent_to = HashSet::new();
    let ended = tokio::select! {
        ended = listen(stream, &node, house, &own, &mut sent_to) => ended,
        ended = speak(sink, waiting) => ended,
    };
    house.exchange.leave(&node, number, &sent_to);
    ended
}

async fn listen(
    mut stream: SplitStream<Socket>,
    node: &Key,
    house: &House,
    own: &Own,
    sent_to: &mut HashSet<Key>,
) -> Result<()> {
    let (mut allowance, mut asked) = (Allowance::default(), 0);
    loop {
        let Ok(message) = timeout(SILENCE, stream.next()).await else {
            // Nobody writes to it any more: the writer ends this.
            let Some(outbox) = own.outbox() else { continue };
            if asked == ASKED {
                bail!("keep-alive timeout");
            }
            asked += 1;
            outbox.put(ping());
            continue;
        };
        asked = 0;
        let Some(message) = message.transpose()? else { return Ok(()) };
        if !message.is_binary() {
            continue;
        }
        match read(BytesMut::from(message.into_payload()), node)? {
            RelayFrame::Packet { message, .. } if !allowance.takes(message.len(), house.max_rate(), Instant::now()) => {
                house.exchange.counts.over.inc_by(message.len() as u64);
            }
            RelayFrame::Packet { to, message } => {
                if house.exchange.hand_on(&to, message) && sent_to.len() < MAX_REMEMBERED {
                    sent_to.insert(to);
                }
            }
            RelayFrame::Ping(answer) => drop(own.outbox().map(|outbox| outbox.put(answer))),
            RelayFrame::Pong => {}
        }
    }
}

/// Ends when nobody can put anything there any more, after a word of farewell.
async fn speak(mut sink: SplitSink<Socket, Message>, mut waiting: Waiting) -> Result<()> {
    let late = "write timeout";
    while let Some(message) = waiting.next().await {
        timeout(STUCK, sink.feed(Message::binary(message))).await.context(late)??;
        // Packets that come together leave together.
        if waiting.is_empty() {
            timeout(STUCK, sink.flush()).await.context(late)??;
        }
    }
    timeout(STUCK, sink.close()).await.context(late)??;
    Ok(())
}
