//! Decides whether a bucket that lists as empty has lost its last objects to an application. Storage that is wiped or
//! missing looks the same.

use parking_lot::Mutex;
use rhio_core::object::deletes::MASS_DELETE_THRESHOLD;

/// What is known of the storage behind an empty listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Its stamp is checked before each delete.
    Stamped,
    /// A folder with the drives that were published.
    SameDrives,
    /// A server that has not failed since the previous listing. It does not show that a bucket was re-created.
    Watched,
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Filled,
    Held,
    Confirmed,
    Accepted,
}

#[derive(Debug, Default)]
pub struct Emptiness(Mutex<State>);

impl Emptiness {
    pub fn on_objects(&self) {
        *self.0.lock() = State::Filled;
    }

    /// Whether the deletes of all `known` objects may be published.
    pub fn accepts(&self, known: usize, storage: Storage) -> bool {
        let mut state = self.0.lock();
        let limit = match storage {
            Storage::Stamped => usize::MAX,
            Storage::SameDrives => MASS_DELETE_THRESHOLD,
            Storage::Watched => 1,
            Storage::Unknown => 0,
        };
        if known == 0 {
            *state = if *state == State::Filled { State::Filled } else { State::Accepted };
            return false;
        }
        if *state != State::Confirmed {
            *state = if known <= limit { State::Accepted } else { State::Filled };
        }
        *state != State::Filled
    }

    /// A complete listing was not accepted.
    pub fn hold(&self) {
        *self.0.lock() = State::Held;
    }

    pub fn is_held(&self) -> bool {
        *self.0.lock() == State::Held
    }

    pub fn is_accepted(&self) -> bool {
        matches!(*self.0.lock(), State::Accepted | State::Confirmed)
    }

    pub fn confirm(&self) {
        let mut state = self.0.lock();
        if *state == State::Held {
            *state = State::Confirmed;
        }
    }
}
