//! Serializes public types for the index, as `#[serde(with = "repr")]`. They do not implement serde's traits themselves,
//! which would make that encoding public.

use rhio_core::id::{BlobHash, OpHash, OpSeq};
use rhio_core::log::catalog::Unread;
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use rhio_core::object::ObjectKey;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A type that is serialized as another.
pub trait Repr: Sized {
    type Stored: Serialize + DeserializeOwned;

    fn to_stored(&self) -> Self::Stored;

    /// `None` if the value is invalid.
    fn from_stored(stored: Self::Stored) -> Option<Self>;
}

pub fn serialize<T: Repr, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_stored().serialize(serializer)
}

pub fn deserialize<'de, T: Repr, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::from_stored(T::Stored::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("invalid value"))
}

impl<T: Repr> Repr for Option<T> {
    type Stored = Option<T::Stored>;

    fn to_stored(&self) -> Self::Stored {
        self.as_ref().map(T::to_stored)
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        stored.map_or(Some(None), |stored| T::from_stored(stored).map(Some))
    }
}

impl<T: Repr, E: Repr> Repr for Result<T, Box<E>> {
    type Stored = Result<T::Stored, E::Stored>;

    fn to_stored(&self) -> Self::Stored {
        self.as_ref().map(T::to_stored).map_err(|error| error.to_stored())
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        Some(match stored {
            Ok(value) => Ok(T::from_stored(value)?),
            Err(error) => Err(Box::new(E::from_stored(error)?)),
        })
    }
}

impl Repr for BlobHash {
    type Stored = [u8; 32];

    fn to_stored(&self) -> Self::Stored {
        *self.as_bytes()
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        Some(Self::from_bytes(stored))
    }
}

impl Repr for ObjectKey {
    type Stored = String;

    fn to_stored(&self) -> Self::Stored {
        self.as_str().to_owned()
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        Self::new(stored).ok()
    }
}

impl Repr for Unread {
    type Stored = (String, u64, String);

    fn to_stored(&self) -> Self::Stored {
        (self.key.to_stored(), self.size, self.reason.clone())
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        let (key, size, reason) = stored;
        Some(Self { key: ObjectKey::from_stored(key)?, size, reason })
    }
}

impl Repr for Head {
    type Stored = (OpSeq, OpHash);

    fn to_stored(&self) -> Self::Stored {
        (self.seq, self.hash)
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        Some(Self { seq: stored.0, hash: stored.1 })
    }
}

impl Repr for Total {
    type Stored = (u64, u64);

    fn to_stored(&self) -> Self::Stored {
        (self.items, self.bytes)
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        Some(Self { items: stored.0, bytes: stored.1 })
    }
}
