//! Describes collections for the status and for health. No IO.

use rhio_collections::State;
use rhio_collections::store::bucket;
use rhio_collections::sync::{MemberState, MemberStatus};
use rhio_router::{Diagnostic, ErrorCode};

use super::model::{CollectionMember, CollectionState, CollectionStatus};

pub fn describe(status: rhio_collections::CollectionStatus) -> CollectionStatus {
    CollectionStatus {
        state: match status.state {
            State::Starting => CollectionState::Starting,
            State::Rebuilding => CollectionState::Rebuilding,
            State::Ready => CollectionState::Ready,
            State::Failed => CollectionState::Failed,
        },
        code: status.error.as_ref().map(|_| ErrorCode::CollectionFailed.code().to_owned()),
        error: status.error.map(|failure| failure.message),
        bucket: bucket(&status.name),
        name: status.name,
        entities: status.entities,
        deltas: status.deltas,
        rejected: status.rejected,
        last_rejection: status.last_rejection,
        writes: status.writes,
        rebuilds: status.rebuilds,
        view_repairs: status.view_repairs,
        members: status.members.into_iter().map(member).collect(),
    }
}

fn member(status: MemberStatus) -> CollectionMember {
    let code = match status.state {
        MemberState::Failing => ErrorCode::CollectionSyncFailed,
        _ => ErrorCode::CollectionMismatch,
    };
    let public_key = status.key.map(|key| key.to_string());
    CollectionMember {
        name: status.name.or_else(|| public_key.clone()).unwrap_or_default(),
        public_key,
        state: status.state.as_str().to_owned(),
        differs: status.differs.iter().map(ToString::to_string).collect(),
        missing: status.missing,
        fetched: status.fetched,
        code: status.problem.as_ref().map(|_| code.code().to_owned()),
        problem: status.problem,
    }
}

/// What degrades health, each with what it is about. A rejected delta does not: it blocks nothing, and stays for ever.
pub fn conditions(collection: &CollectionStatus) -> impl Iterator<Item = (String, Diagnostic)> {
    let members = collection.members.iter().map(|member| (&member.code, &member.problem));
    [(&collection.code, &collection.error)].into_iter().chain(members).filter_map(|(code, message)| {
        let problem = Diagnostic::new(ErrorCode::find(code.as_ref()?)?, message.as_ref()?);
        Some((format!("collection '{}'", collection.name), problem))
    })
}
