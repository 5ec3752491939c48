//! Answers a subscriber's [queries](crate::queries).

use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::mirrors::span::SessionId;
use rhio_nats::mirror::{contents, stream};
use rhio_replication::services::{Route, Service};

use crate::context::Context;
use crate::error::Error;
use crate::queries::{Anchor, Answer, Contents, Query, Request};
use crate::{settings, wire};

pub fn route(cx: Arc<Context>) -> Route {
    Contents::route(cx, serve)
}

async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Bytes> {
    let Request { stream, nonce, query } = request;
    cx.registry.readable(&stream, &peer)?;
    let answer = answer(&cx, &stream, query).await.unwrap_or_else(|error| Answer::Failure(error.to_string()));
    Some(wire::sign(&cx.replication.key, SessionId::new(&stream, nonce), answer))
}

async fn answer(cx: &Context, name: &str, query: Query) -> Result<Answer, Error> {
    let client = &cx.client;
    Ok(match query {
        Query::Anchor { up_to } => {
            let mut described = stream::describe(client, name).await?;
            // A shorter stream makes the subscriber replace its mirror, so a deposed leader must not report one.
            if described.state.last < up_to {
                described = stream::describe_confirmed(client, name).await?;
            }
            let position = contents::last_up_to(client, name, up_to.min(described.state.last)).await?;
            let message = position.map(|position| (position.seq.0, position.time));
            Answer::Anchor(Anchor { state: described.state, config: described.config, message })
        }
        Query::Sequences { from } => {
            let _permit = cx.listings.acquire().await;
            let page = contents::sequences(client, name, from).await?;
            Answer::Sequences { page, limits: settings::limits(&stream::describe(client, name).await?) }
        }
        Query::Digests { from, last } => {
            let _permit = cx.listings.acquire().await;
            Answer::Digests(contents::digests(client, name, from, last).await?)
        }
    })
}
