//! Describes collections for the status and for health. No IO.

use rhio_api::model::{CollectionMember, CollectionState, CollectionStatus};
use rhio_collections::store::bucket;
use rhio_collections::sync::{MemberState, MemberStatus};
use rhio_collections::{Recovery, State};
use rhio_router::{Diagnostic, ErrorCode};

pub fn describe(status: rhio_collections::CollectionStatus) -> CollectionStatus {
    let recovery = status.recovery.map(|stage| match stage {
        Recovery::Holding => "this site lost deltas; requests wait while it recovers them from the other members",
        Recovery::Serving => {
            "this site lost deltas and has not caught up with a member; it serves an incomplete collection"
        }
    });
    let failure = status.error.map(|failure| (ErrorCode::CollectionFailed, failure.message));
    let recovery = recovery.map(|message| (ErrorCode::CollectionRecovering, message.to_owned()));
    let full = status.full.map(|cause| (ErrorCode::CollectionFull, format!("writes are refused: {cause}")));
    let stale_reads = status.has_stale_reads.then(|| {
        let message = format!("KV gets may be stale, because KV_rhio_{} has allow_direct", status.name);
        (ErrorCode::CollectionStaleReads, message)
    });
    let purge =
        status.purge_failure.map(|cause| (ErrorCode::CollectionPurgeFailed, format!("erased deltas remain: {cause}")));
    let (code, error) = failure.or(recovery).or(full).or(purge).or(stale_reads).unzip();
    CollectionStatus {
        state: match status.state {
            State::Starting => CollectionState::Starting,
            State::Rebuilding => CollectionState::Rebuilding,
            State::Recovering => CollectionState::Recovering,
            State::Ready => CollectionState::Ready,
            State::Failed => CollectionState::Failed,
        },
        code: code.map(|code| code.code().to_owned()),
        error,
        bucket: bucket(&status.name),
        name: status.name,
        entities: status.entities,
        hidden: status.hidden,
        deltas: status.deltas,
        history_bytes: status.history.map(|history| history.bytes),
        history_max_bytes: status.history.and_then(|history| history.max_bytes),
        history_subjects: status.history.map(|history| history.subjects),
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
        MemberState::Unresolved => ErrorCode::CollectionMemberUnresolved,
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

/// The errors that degrade health, each with the name of what it affects. A rejected delta is not one: it blocks
/// nothing, and is never removed.
pub fn conditions(collection: &CollectionStatus) -> impl Iterator<Item = (String, Diagnostic)> {
    // A name without a key makes the members differ from every other site's, whatever the configurations say.
    let has_unresolved = collection.members.iter().any(|member| member.state == MemberState::Unresolved.as_str());
    let members = collection.members.iter().filter(move |member| !has_unresolved || member.differs != ["members"]);
    let members = members.map(|member| (&member.code, &member.problem));
    [(&collection.code, &collection.error)].into_iter().chain(members).filter_map(|(code, message)| {
        let problem = Diagnostic::new(ErrorCode::find(code.as_ref()?)?, message.as_ref()?);
        Some((format!("collection '{}'", collection.name), problem))
    })
}

/// Whether rhio replicates this stream for a collection.
pub fn is_delta_stream(stream: &str) -> bool {
    stream.starts_with(&rhio_collections::store::deltas_stream(""))
}
