//! The module paths and type names of earlier releases. The crate root re-exports them.
#![allow(deprecated, missing_docs, reason = "each deprecation names the documented module")]

mod messages;
mod objects;
mod peers;

#[deprecated(note = "use `rhio_core::peers::address_book`")]
pub mod address_book {
    pub use crate::peers::address_book::{
        AddressBook, GossipState as Listener, MAX_UNKNOWN_RECORDS as MAX_STRANGERS, PEER_RECORD_TTL_MS as GOOD_FOR,
        RecordOutcome as Heard,
    };
}

#[deprecated(note = "use `rhio_core::messages::subscriber::applier`")]
pub mod apply {
    pub use crate::messages::subscriber::applier::{
        Applier, Cursor, FoundRecords, LastValue as Last, LastWriteDecision as Verdict, LossBounds as Conceded, Lost,
        MAX_STAGED, MAX_STAGED_BYTES, Outgoing, PartialOperations as Pieces, ValueVersion as Written, Violation, Write,
    };

    #[deprecated(note = "use `rhio_core::messages::subscriber::burst`")]
    pub mod burst {
        pub use crate::messages::subscriber::burst::{
            BurstLimit as Room, MAX_BYTES, MAX_RECORDS, OutOfOrder as OutOfPlace, StreamEnd, Target,
            WriteOutcome as Fate, write,
        };
    }

    #[deprecated(note = "use `rhio_core::messages::subscriber::resume`")]
    pub mod standing {
        pub use crate::messages::subscriber::resume::{
            Committed, Copies, EarlierSubscription as Earlier, LocalStream, ResumePoint as Standing, end, is_done, load,
        };
    }

    #[deprecated(note = "use `rhio_core::messages::subscriber::window`")]
    pub mod window {
        pub use crate::messages::subscriber::window::Window;
    }
}

#[deprecated(note = "use `rhio_core::log::catalog`")]
pub mod catalog {
    pub use crate::log::catalog::{
        Catalog, CatalogEntry, MAX_ENTRIES, MAX_OBJECT_SIZE, MAX_REASON_LEN, Put, TARGET_LEN, Unread,
    };
    pub use crate::objects::ObjectVersion as Known;

    #[deprecated(note = "use `rhio_core::objects::publisher::scan`")]
    pub mod census {
        pub use crate::objects::publisher::scan::{
            ScanRequest as Look, ScanResult as LookResult, ScanScheduler as Census, ScannedObject as Seen,
        };
    }

    #[deprecated(note = "use `rhio_core::objects::subscriber::concurrency`")]
    pub mod depth {
        pub use crate::objects::subscriber::concurrency::{
            ConcurrencyLimit as Depth, MAX_CONCURRENCY as MOST, MIN_CONCURRENCY as LEAST,
        };
    }

    #[deprecated(note = "use `rhio_core::objects::subscriber::replica`")]
    pub mod followed {
        pub use crate::objects::subscriber::replica::{
            Append, CatalogAction as Outlook, CatalogCopies, CatalogCopy, CatalogReplica as Followed, MAX_UNSTORED,
        };
    }

    #[deprecated(note = "use `rhio_core::objects::publisher::inventory`")]
    pub mod inventory {
        pub use crate::objects::publisher::inventory::{Inventory, ListingOutcome as Ended, Observed};
    }

    #[deprecated(note = "use `rhio_core::objects::subscriber::transfer_plan`")]
    pub mod landing {
        pub use crate::objects::subscriber::transfer_plan::{
            Backlog, DELETE_DEBOUNCE_MS as QUIET_MS, Deletes, Lag, MASS_DELETE_THRESHOLD as FEW_DELETES,
            MAX_BACKOFF_MS as LAST_RETRY_MS, MAX_DELETE_DELAY_MS as LONGEST_QUIET_MS, MAX_LARGE_TRANSFERS as MAX_LARGE,
            MAX_SMALL_OBJECT_SIZE as SMALL, MIN_BACKOFF_MS as FIRST_RETRY_MS, Outcome, PlannedObject as Listed,
            PriorState as Before, Refusal, Task, TransferPlan as Plan, UnconfirmedDeletes as HeldBack,
        };
    }

    #[deprecated(note = "use `rhio_core::objects::markers`")]
    pub mod markers {
        pub use crate::objects::markers::CommitMarkers;
    }

    #[deprecated(note = "use `rhio_core::log::catalog::progress`")]
    pub mod progress {
        pub use crate::log::catalog::progress::{MAX_RANGES, MAX_TOLD, Progress, VERSION};
    }

    #[deprecated(note = "use `rhio_core::objects::publisher::resume`")]
    pub mod resume {
        pub use crate::objects::publisher::resume::{CatalogEnd, Catalogs, Commits, Resumed, WantedCatalog, resume};
    }

    #[deprecated(note = "use `rhio_core::log::catalog::scope`")]
    pub mod scope {
        pub use crate::log::catalog::scope::ScopeMark;
    }

    #[deprecated(note = "use `rhio_core::objects::writer::ownership`")]
    pub mod whose {
        pub use crate::objects::writer::ownership::{
            ExistingObject as Occupant, OwnershipDecision as Ruling, decide_ownership as judge,
        };
    }
}

#[deprecated(note = "use `rhio_core::peers::grant`")]
pub mod charter {
    pub use crate::peers::grant::{
        Admission, Grant as Charter, LogTerms, MAX_GRANTEES as MAX_READERS, MAX_LOGS, Offer, RetainedRange as Trimmed,
        SaltedKeyHash as Mark, SignedGrant as SignedCharter, governing, listed,
    };
}

#[deprecated(note = "use `rhio_core::peers::advertisement`")]
pub mod claims {
    pub use crate::peers::advertisement::{
        ADVERTISEMENT_TTL_MS as GOOD_FOR, Advertisement as Claim, Advertisements as Claims,
        MAX_ADVERTISEMENTS as MAX_CLAIMS, MAX_FORWARDED as MAX_HANDED_ON, MAX_LOGS_PER_SIGNER as MAX_OF_HOLDER,
        MAX_PER_ROUND as MAX_TOLD, PeerVersions as Told, SignedAdvertisement as SignedClaim, Visibility as Discretion,
    };
}

#[deprecated(note = "use `rhio_core::sources::fan_out`")]
pub mod fan_out {
    pub use crate::sources::fan_out::{Contents, DEFAULT_MAX_DIRECT, FanOut, LARGE_CONTENT, is_enough, referred};
}

#[deprecated(note = "use `rhio_core::log::fork`")]
pub mod fork {
    pub use crate::log::fork::{Contradiction, Fork, ForkError, MAX_FORK_LEN, VERSION};
}

#[deprecated(note = "use `rhio_core::messages::headers`")]
pub mod headers {
    pub use crate::messages::headers::{
        BLOB, CRLF, HeaderFlags as Marks, Line, MSG_ID, OPERATION, PREFIX, PUBLIC_KEY, SIGNATURE, SOURCE, Stamp,
        Stamped, TtlPolicy as Lifetimes, Unsendable, VERSION, block, check, get, is_max_age_marker as ends_by_age,
        lines, read_source, restore,
    };
}

#[deprecated(note = "use `rhio_core::peers::introduction`")]
pub mod invitation {
    pub use crate::peers::introduction::{
        INTRODUCTION_TTL_MS as GOOD_FOR, Introduction as Invitation, Introductions as Invitations,
        MAX_INTRODUCED as MAX_NAMED, MAX_OWN_REPLICAS as MAX_OWN, SignedIntroduction as SignedInvitation,
    };
}

#[deprecated(note = "use `rhio_core::log::manifest`")]
pub mod manifest {
    pub use crate::log::manifest::{Losses, MAX_MANIFEST_LEN, MAX_RECORDS, Manifest, ManifestEntry};
}

#[deprecated(note = "use `rhio_core::peers::mdns`")]
pub mod nearby {
    pub use crate::peers::mdns::{
        GROUP, MAX_LEN, Neighbour, PORT, Packet as Said, TTL, answer, network_id_hash as network_mark, question, read,
    };
}

#[deprecated(note = "use `rhio_core::log::omission`")]
pub mod omission {
    pub use crate::log::omission::{Omission, SignedOmission};
}

#[deprecated(note = "use `rhio_core::peers::access`")]
pub mod policy {
    pub use crate::peers::access::Readers;
}

#[deprecated(note = "use `rhio_core::sources::providers`")]
pub mod providers {
    pub use crate::sources::providers::{Choice, Gap, Providers, distance};
}

#[deprecated(note = "use `rhio_core::log::record`")]
pub mod record {
    pub use crate::log::record::{
        CanonicalRecord, MAX_HEADERS_LEN, MAX_MESSAGE_LEN, MAX_RECORD_LEN, Position, RecordError, RecordParts,
        SourceRecord, SubjectProof,
    };
}

#[deprecated(note = "use `rhio_core::wire::relay`")]
pub mod relaying {
    pub use crate::wire::relay::{
        CHALLENGE_LEN, DecodeError as Nonsense, MAX_MESSAGE, RelayFrame as Said, admitted, challenge, gone, ping, read,
        refused, verify_challenge as proven,
    };
}

#[deprecated(note = "use `rhio_core::messages::publisher::signer`")]
pub mod seal {
    pub use crate::messages::publisher::signer::{
        Continuity, Evidence, KnownLog, LossCheckpoint as SeenCheckpoint, LossEstimator as Unseen, MAX_CLOSED,
        MAX_RECLAIM_PAUSE as HELD, Origin, OwnLog, OwnLogs, QUEUE_BYTES, QUEUE_RECORDS, ReclaimOutcome as Answer,
        RemoteReplica as Holder, ReplicaResponse as Given, RolloverReason as Unsettled, SignedBatch as Sealed,
        Signer as Sealer, SourceEnd, SourceSnapshot as Held, Tail, TailRecord, WantedLog, Writable, find_log, recover,
        shown, tail_record, take_back,
    };
}

#[deprecated(note = "use `rhio_core::messages::select`")]
pub mod select {
    pub use crate::messages::select::{Selected, Selection};
}

#[deprecated(note = "use `rhio_core::messages::signed`")]
pub mod signed {
    pub use crate::messages::signed::{
        Flaw, Forked, HEADER, Inadmissible, Invalid, MAX_LOGS, MappingError, MessageRef, Order, Place, Proof,
        Signature, Signatures, SubjectMapping, Unsignable, check_sole_signer as is_alone, check_target,
        claimed_subject, head_after_loss as survived, resume_head as go_on, sign, verify, verify_block,
        verify_header as said_by,
    };
}

#[deprecated(note = "use `rhio_core::sources::balancer`")]
pub mod spread {
    pub use crate::sources::balancer::{Availability as Stock, Balancer as Spread, Deferral, Request, WantedContent};
}

#[deprecated(note = "use `rhio_core::messages::subject_map`")]
pub mod subject_map {
    pub use crate::messages::subject_map::{NotInvertible, SubjectMap};
}

#[deprecated(note = "use `rhio_core::peers::record`")]
pub mod whereabouts {
    pub use crate::peers::record::{
        MAX_ADDRESSES, MAX_AUDIENCE as MAX_ACQUAINTANCES, PeerRecord as Whereabouts,
        SignedPeerRecord as SignedWhereabouts, is_usable,
    };
}

#[deprecated(note = "use `rhio_core::log::commit`")]
pub mod commit {
    use crate::log::commit;

    pub const VERSION: u8 = commit::VERSION;
    pub const MAX_OPERATIONS: usize = commit::MAX_OPERATIONS;
    pub const TARGET_LEN: usize = commit::TARGET_LEN;
    pub type Commit = commit::Commit;
}

#[deprecated(note = "use `rhio_core::log::operation` and `rhio_core::log::descriptor`")]
pub mod operation {
    use crate::log::{descriptor, operation};

    pub const VERSION: u8 = operation::VERSION;
    pub const MAX_HEADER_LEN: usize = operation::MAX_HEADER_LEN;
    pub const MAX_OPERATION_LEN: usize = operation::MAX_OPERATION_LEN;
    pub const MAX_STREAM_NAME_LEN: usize = descriptor::MAX_STREAM_NAME_LEN;
    pub type Head = operation::Head;
    pub type LogDescriptor = descriptor::LogDescriptor;
    pub type Operation = operation::Operation;
    pub type OperationError = operation::OperationError;
}

#[deprecated(note = "use `rhio_core::log::session` and `rhio_core::messages::select`")]
pub mod provide {
    use crate::log::session;

    pub type Refusal = session::Mismatch;
    pub type Selected = crate::messages::select::Selected;
    pub type Session = session::Session;
    pub type Step = session::Step;
}
