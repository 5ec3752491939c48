//! Trace and span ids, and W3C `traceparent` headers. A trace follows one operation, a signed batch of messages. Every
//! node derives the same trace id and root span id from the operation's hash.

use rhio_core::id::OpHash;
pub use rhio_core::settings::traces::{Sample, trace_id};

/// Domain separator for the root span's id.
const ROOT: &[u8] = b"rhio trace root";

/// The id of the span that the author emits for an operation, which is the parent of other nodes' spans.
pub fn root_id(operation: &OpHash) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(ROOT).update(operation.as_bytes());
    hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default()
}

/// A random id for any other span.
pub fn span_id() -> [u8; 8] {
    // Zero is not a valid id.
    fastrand::u64(1..).to_be_bytes()
}

/// An application's span, from a W3C `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    pub trace: [u8; 16],
    pub span: [u8; 8],
    pub flags: u8,
}

/// The header's name, which is case-insensitive.
pub const TRACEPARENT: &str = "traceparent";

impl Context {
    /// Parses `version-trace-span-flags`. Later versions may append fields. `None` if it is invalid.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (head, rest) = value.split_at_checked(55)?;
        let mut parts = head.split(|byte| *byte == b'-');
        let version = field::<1>(parts.next()?)?;
        let trace = field::<16>(parts.next()?)?;
        let span = field::<8>(parts.next()?)?;
        let [flags] = field::<1>(parts.next()?)?;
        let has_valid_end = match version {
            [0] => rest.is_empty(),
            [0xff] => false,
            _ => rest.first().is_none_or(|byte| *byte == b'-'),
        };
        let has_ids = trace != [0; 16] && span != [0; 8];
        (parts.next().is_none() && has_valid_end && has_ids).then_some(Self { trace, span, flags })
    }
}

/// Decodes exactly `2 * N` lowercase hex digits.
fn field<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let lower = text.iter().all(|byte| !byte.is_ascii_uppercase());
    (lower && hex::decode_to_slice(text, &mut bytes).is_ok()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(byte: u8) -> OpHash {
        OpHash::from_bytes([byte; 32])
    }

    /// Other nodes derive the same values, so they must never change. The roots were computed with b3sum.
    #[test]
    fn ids_of_known_hashes() {
        let hash = OpHash::from_bytes(std::array::from_fn(|i| i as u8));
        assert_eq!(hex::encode(trace_id(&hash)), "000102030405060708090a0b0c0d0e0f");
        assert_eq!(hex::encode(root_id(&hash)), "6d7eaf589a92a910");
        assert_eq!(hex::encode(root_id(&self::hash(0xff))), "6cbaa594cb01dfd2");
    }

    #[test]
    fn span_ids_differ() {
        assert_ne!(span_id(), span_id());
    }

    #[test]
    fn sampling_is_proportional_and_nested() {
        let ratio = |ratio| Sample::of(ratio).unwrap();
        let hashes: Vec<OpHash> =
            (0..10_000u32).map(|i| OpHash::from_bytes(*blake3::hash(&i.to_be_bytes()).as_bytes())).collect();
        let sampled = |sample: Sample| hashes.iter().filter(|hash| sample.takes(hash)).count();
        assert_eq!((sampled(ratio(0.0)), sampled(ratio(1.0)), sampled(Sample::ALL)), (0, 10_000, 10_000));
        assert!((900..1100).contains(&sampled(ratio(0.1))), "{}", sampled(ratio(0.1)));
        let (less, more) = (ratio(0.1), ratio(0.4));
        assert!(hashes.iter().all(|hash| !less.takes(hash) || more.takes(hash)));
        // The largest and the smallest trace id.
        assert!(Sample::ALL.takes(&hash(0xff)) && !ratio(0.999).takes(&hash(0xff)) && ratio(0.001).takes(&hash(0)));
    }

    #[test]
    fn sample_ratio_must_be_between_0_and_1() {
        for text in ["0", "1", "1.0", "0.25", "1e-3"] {
            assert!(text.parse::<Sample>().is_ok(), "{text}");
        }
        for text in ["", "-0.1", "1.01", "NaN", "inf", "half", "50%"] {
            assert!(text.parse::<Sample>().is_err(), "{text}");
        }
        assert_eq!(format!("{:?}", Sample::of(0.25)), "Some(Sample(0.25))");
    }

    #[test]
    fn traceparent_is_parsed_as_specified() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let context = Context::parse(good.as_bytes()).unwrap();
        assert_eq!(hex::encode(context.trace), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!((hex::encode(context.span).as_str(), context.flags), ("b7ad6b7169203331", 1));
        assert!(Context::parse(format!("cc{}-what-comes", &good[2..]).as_bytes()).is_some(), "a later version");
        for bad in [
            "",
            "00",
            &good[..54],
            &format!("{good}-more"),
            &format!("{good}x"),
            &good.to_uppercase(),
            &good.replace("00-", "ff-"),
            &format!("cc{}x", &good[2..]),
            &good.replace("b7ad6b7169203331", "0000000000000000"),
            &good.replace("0af7651916cd43dd8448eb211c80319c", "00000000000000000000000000000000"),
            &good.replace('-', "_"),
            "00-0af7651916cd43dd8448eb211c80319cb7-ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319ü-b7ad6b7169203331-1",
        ] {
            assert_eq!(Context::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
