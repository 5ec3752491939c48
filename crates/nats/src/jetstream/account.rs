//! An account's JetStream limits, and the size that follows from them for the state stream, in which rhio keeps its own
//! logs and checkpoints.

use rhio_core::settings::nats::Storage;

use super::types::Account;

const MIB: u64 = 1024 * 1024;
/// The state stream gets at least this, unless the account allows less for one stream.
pub(crate) const MIN_STATE_BYTES: u64 = MIB;

/// An account's usage and limits, for streams with one kind of storage. A limit of `None` is unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountFacts {
    pub streams: u64,
    pub max_streams: Option<u64>,
    /// The bytes in use.
    pub storage: u64,
    /// In bytes.
    pub max_storage: Option<u64>,
    /// The bytes that streams have reserved with `max_bytes`.
    pub reserved_storage: u64,
    pub requires_max_bytes: bool,
    /// The largest `max_bytes` of one stream.
    pub max_stream_bytes: Option<u64>,
    /// The account is tiered, and has no tier for this number of replicas.
    pub lacks_replicas: bool,
    /// Its limits are for this number of replicas, and count a stream once. Otherwise they count each replica.
    pub is_tiered: bool,
}

impl AccountFacts {
    /// The usage and limits that apply to streams with these replicas and this storage.
    pub(crate) fn of(account: &Account, replicas: usize, storage: Storage) -> Self {
        // The server sends -1 for no limit, or omits the field.
        let max = |limit: Option<i64>| limit.and_then(|max| u64::try_from(max).ok()).filter(|max| *max > 0);
        // A tiered account has separate limits for each number of replicas, and allows no other number.
        let tier = account.tiers.get(&format!("R{replicas}"));
        let limits = tier.map_or(account.limits, |tier| tier.limits);
        let ((used, reserved), total, per_stream) = match storage {
            Storage::File => (
                tier.map_or((account.storage, account.reserved_storage), |tier| (tier.storage, tier.reserved_storage)),
                limits.max_storage,
                limits.storage_max_stream_bytes,
            ),
            Storage::Memory => (
                tier.map_or((account.memory, account.reserved_memory), |tier| (tier.memory, tier.reserved_memory)),
                limits.max_memory,
                limits.memory_max_stream_bytes,
            ),
        };
        Self {
            streams: tier.map_or(account.streams, |tier| tier.streams) as u64,
            max_streams: max(limits.max_streams),
            storage: used,
            max_storage: max(total),
            // Older servers add -1 for each stream without a limit, so the sum may have wrapped around.
            reserved_storage: if i64::try_from(reserved).is_ok() { reserved } else { 0 },
            requires_max_bytes: limits.max_bytes_required,
            max_stream_bytes: max(per_stream),
            lacks_replicas: tier.is_none() && !account.tiers.is_empty(),
            is_tiered: tier.is_some(),
        }
    }

    /// The state stream's `max_bytes` for an account that requires one: a quarter of what is unreserved, which leaves
    /// the rest to the streams of apps, and at most 1 GiB on disk or 256 MiB in memory.
    pub fn state_bytes(&self, replicas: usize, storage: Storage) -> u64 {
        let max_bytes = match storage {
            Storage::File => 1024 * MIB,
            Storage::Memory => 256 * MIB,
        };
        let copies = if self.is_tiered { 1 } else { replicas.max(1) as u64 };
        let free = self.max_storage.map(|max| max.saturating_sub(self.reserved_storage.max(self.storage)));
        let share = free.map_or(max_bytes, |free| free / 4 / copies / MIB * MIB);
        share.clamp(MIN_STATE_BYTES, max_bytes).min(self.max_stream_bytes.unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_stream_gets_a_bounded_share_of_the_free_storage() {
        let open = AccountFacts::default();
        assert_eq!(open.state_bytes(3, Storage::File), 1024 * MIB);
        assert_eq!(open.state_bytes(1, Storage::Memory), 256 * MIB);
        let limited = AccountFacts { max_storage: Some(1000 * MIB), reserved_storage: 400 * MIB, ..open };
        let bytes = |account: AccountFacts, replicas| account.state_bytes(replicas, Storage::File);
        assert_eq!(bytes(limited.clone(), 1), 150 * MIB);
        assert_eq!(bytes(limited.clone(), 3), 50 * MIB);
        assert_eq!(bytes(AccountFacts { is_tiered: true, ..limited.clone() }, 3), 150 * MIB);
        assert_eq!(bytes(AccountFacts { max_stream_bytes: Some(500_000), ..limited.clone() }, 1), 500_000);
        assert_eq!(bytes(AccountFacts { storage: 2000 * MIB, ..limited }, 1), MIB);
    }

    #[test]
    fn a_reservation_that_has_wrapped_around_counts_as_none() {
        let account = Account { reserved_storage: u64::MAX - 1, ..Account::default() };
        assert_eq!(AccountFacts::of(&account, 1, Storage::File).reserved_storage, 0);
    }
}
