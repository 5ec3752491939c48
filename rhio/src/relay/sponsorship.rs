//! Serves the requests with which sponsors list their guests, and with which the holder of an invite claims it.

use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use rhio_core::statement::{Signed, Statement, max_len};
use rhio_net::protocol::sponsorship::{CLAIM_PATH, Claim, GUESTS_PATH, Guests};
use tracing::info;

use super::admission::Denial;
use super::state::RelayState;

pub(super) fn is_request(state: &RelayState, path: &str) -> bool {
    state.admits_invited && [GUESTS_PATH, CLAIM_PATH].contains(&path)
}

pub(super) async fn serve(state: &RelayState, path: &str, body: Body) -> StatusCode {
    let outcome = match path {
        GUESTS_PATH => read(body).await.map(|guests| set_guests(state, &guests)),
        _ => read(body).await.map(|claimed| claim(state, &claimed)),
    };
    match outcome {
        Some(Ok(())) => StatusCode::OK,
        Some(Err(Denial::Unknown)) => StatusCode::FORBIDDEN,
        Some(Err(Denial::Stale)) => StatusCode::CONFLICT,
        None => StatusCode::BAD_REQUEST,
    }
}

async fn read<S: Statement>(body: Body) -> Option<Signed<S>> {
    Signed::read(to_bytes(body, max_len::<S>()).await.ok()?).ok()
}

fn set_guests(state: &RelayState, guests: &Signed<Guests>) -> Result<(), Denial> {
    state.update(|admission, now| admission.set_guests(*guests.by().as_bytes(), guests.statement(), now))
}

fn claim(state: &RelayState, claim: &Signed<Claim>) -> Result<(), Denial> {
    state.update(|admission, now| admission.claim(*claim.by().as_bytes(), claim.statement(), now))?;
    info!(code = "relay_invite_claimed", node = %claim.by(), "admitted the holder of an invite");
    Ok(())
}
