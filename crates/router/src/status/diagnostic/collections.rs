//! Remedies for the streams, publications and subscriptions of collections, which the configuration does not name.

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
            Self::HeldByNobody => {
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
