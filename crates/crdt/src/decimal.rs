//! Fixed-point numbers with nine decimals, whose sums are exact in any order.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Number, Value};

const SCALE: i128 = 1_000_000_000;
/// Largest magnitude of a term. Billions of them fit into a total.
const MAX_TERM: f64 = 1e20;

/// A number of billionths. Arithmetic wraps, so it commutes even on overflow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Decimal(i128);

impl Decimal {
    /// The value rounded to nine decimals, if it is a number of at most 10^20.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        let number = value.as_number()?;
        if let Some(integer) = number.as_i128() {
            return Some(Self(integer * SCALE));
        }
        let float = number.as_f64().filter(|float| float.abs() <= MAX_TERM)?;
        // The shortest digits that identify the float are the ones that the client meant.
        let digits = float.abs().to_string();
        let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
        let tenths: i128 = format!("{whole}{fraction:0<10.10}").parse().ok()?;
        let rounded = (tenths + 5) / 10;
        Some(Self(if float < 0.0 { -rounded } else { rounded }))
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }

    pub(crate) fn to_le_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// An integer where 64 bits hold the value, otherwise the nearest float.
    pub(crate) fn to_value(self) -> Value {
        let integer = if self.0 % SCALE == 0 { Number::from_i128(self.0 / SCALE) } else { None };
        integer.or_else(|| Number::from_f64(format!("{}e-9", self.0).parse().ok()?)).map_or(Value::Null, Value::Number)
    }
}

/// A string in JSON, whose numbers cannot hold 128 bits.
impl Serialize for Decimal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(&self.0) } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map(Self).map_err(serde::de::Error::custom)
        } else {
            i128::deserialize(deserializer).map(Self)
        }
    }
}

/// How many numbers an author has added to a property, and their total. Ordered by count first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Tally(pub(crate) u64, pub(crate) Decimal);
