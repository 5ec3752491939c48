//! Other remedies for errors in the replication of a collection. That is a document store whose members exchange signed
//! changes (deltas) through streams that rhio manages itself, so the usual advice to edit a stream or subscription
//! would be wrong.

use super::ErrorCode;

impl ErrorCode {
    /// The suggested fix when a collection's replication has this error.
    pub fn collection_remedy(self) -> &'static str {
        match self {
            Self::StreamMissing => {
                "do not create it; rhio recreates a collection's streams and recovers the deltas from the other members; \
                 if this persists, see the collection's error in 'rhio status'"
            }
            Self::NotPublished | Self::NothingPublished => {
                "on that member, configure the collection with this node in 'members' (for votes, 'validation.voters'); \
                 if it is, 'rhio status' there shows whether the name resolves and the collection runs"
            }
            Self::PeerNotJoined => Self::CollectionMemberUnresolved.remedy(),
            Self::SubscriptionOverlaps => {
                "list that member once in the collection's 'members', by name or by public key"
            }
            Self::NoReplicaHasData => {
                "start that member; meanwhile rhio fetches its deltas from any other member that has them"
            }
            Self::NotCaptured | Self::StreamChanges | Self::StreamReadOnly | Self::StreamForgetsConsumers => {
                "undo the change to the collection's delta stream (nats stream edit), and remove any account mapping of \
                 'rhio-deltas.>'"
            }
            Self::StreamFullMessages | Self::StreamFullPerSubject | Self::StreamFullBytes => {
                "raise or remove that limit of the collection's delta stream (nats stream edit); it must not discard messages"
            }
            other => other.remedy(),
        }
    }
}
