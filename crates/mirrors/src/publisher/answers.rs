//! Answers a subscriber's [queries](crate::queries).

use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::mirrors::span::SessionId;
use rhio_nats::mirror::{contents, stream};
use rhio_replication::services::{Route, Service};

use super::source;
use crate::context::Context;
use crate::error::Error;
use crate::publication::Publication;
use crate::queries::{Anchor, Answer, Contents, Query, Request, checksum};
use crate::{settings, wire};

pub fn route(cx: Arc<Context>) -> Route {
    Contents::route(cx, serve)
}

async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Bytes> {
    let Request { stream, nonce, query } = request;
    let publication = cx.registry.readable(&stream, &peer)?;
    let answer = Box::pin(answer(&cx, &publication, &peer, query)).await;
    let answer = answer.unwrap_or_else(|error| Answer::Failure(error.to_string()));
    Some(wire::sign(&cx.replication.key, SessionId::new(&stream, nonce), answer))
}

async fn answer(cx: &Context, publication: &Publication, peer: &PublicKey, query: Query) -> Result<Answer, Error> {
    let name = &publication.stream;
    let client = &cx.client;
    Ok(match query {
        Query::Anchor { up_to } => {
            let mut described = stream::describe(client, name).await?;
            // A shorter stream makes the subscriber replace its mirror, so a deposed leader must not report one.
            if described.state.last < up_to {
                described = stream::describe_confirmed(client, name).await?;
            }
            let (described, _) = source::view(cx, described, peer).await?;
            let position = contents::last_up_to(client, name, up_to.min(described.state.last)).await?;
            let message = position.map(|position| (position.seq.0, position.time));
            Answer::Anchor(Anchor { state: described.state, config: described.config, message })
        }
        Query::Sequences { from } => {
            let _permit = cx.listings.acquire().await;
            let page = contents::sequences(client, name, from).await?;
            Answer::Sequences { page, limits: settings::limits(&stream::describe(client, name).await?) }
        }
        Query::Digests { from, last, expected } => {
            let _permit = cx.listings.acquire().await;
            let page = contents::digests(client, name, from, last).await?;
            let is_expected = page.through == last && expected == Some(checksum(&page.items));
            if is_expected { Answer::Expected(page.state) } else { Answer::Digests(page) }
        }
        Query::Standing => Answer::Standing(Box::new(source::standing(cx, publication, peer).await?)),
        Query::HandOver { last } => {
            source::hand_over(cx, publication, peer, last).await?;
            Answer::Standing(Box::new(source::standing(cx, publication, peer).await?))
        }
    })
}
