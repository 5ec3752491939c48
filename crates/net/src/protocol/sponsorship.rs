//! How a relay learns of invited nodes. A node that the relay lists is a sponsor: it posts the [`Guests`] that it has invited.
//! The holder of one of its open invites posts a [`Claim`], to reach the sponsor and join. See `docs/design/protocol.md`.

use std::fmt;

use bytes::{BufMut, BytesMut};
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::PublicKey;
use rhio_core::statement::Statement;

/// The header of a relay's response to `GET /ping` that has its [`Instance`].
pub const INSTANCE_HEADER: &str = "rhio-relay";
pub const GUESTS_PATH: &str = "/guests";
pub const CLAIM_PATH: &str = "/claim";
/// The most nodes, and the most passes, of one sponsor. Its roster has room for fewer.
const MAX_GUESTS: usize = 2048;

/// A relay's process at one moment. A statement names it, and so cannot be replayed later or elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instance {
    /// Random.
    pub id: u64,
    /// In milliseconds. `None` unless the relay admits invited nodes.
    pub uptime: Option<u64>,
}

impl Instance {
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(str::parse);
        Some(Self { id: numbers.next()?.ok()?, uptime: numbers.next().transpose().ok()? })
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.id);
        out.put_u64(self.uptime.unwrap_or_default());
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: reader.u64("relay id")?, uptime: Some(reader.u64("relay uptime")?) })
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)?;
        self.uptime.map_or(Ok(()), |uptime| write!(f, " {uptime}"))
    }
}

/// Shows a relay that a node holds an invite. Nobody can join with it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Pass([u8; 32]);

impl Pass {
    /// `digest` is that of the token's proof.
    pub fn of(digest: &str) -> Self {
        Self(blake3::derive_key("rhio relay pass", digest.as_bytes()))
    }
}

impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

/// Whom a node has invited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invited {
    /// Those that have joined.
    pub nodes: Vec<PublicKey>,
    /// One for each open invite.
    pub passes: Vec<Pass>,
}

impl Invited {
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.passes.is_empty()
    }
}

/// Replaces the signer's previous list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guests {
    pub relay: Instance,
    pub invited: Invited,
}

impl Statement for Guests {
    const CONTEXT: &'static str = "rhio relay guests 1";
    const MAX_LEN: usize = 16 + 2 * (2 + 32 * MAX_GUESTS);

    fn put(&self, out: &mut BytesMut) {
        self.relay.put(out);
        put_list(out, self.invited.nodes.iter().map(PublicKey::as_bytes));
        put_list(out, self.invited.passes.iter().map(|pass| &pass.0));
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let relay = Instance::read(reader)?;
        let nodes = (0..reader.u16("nodes")?).map(|_| read_key(reader)).collect::<Result<_, _>>()?;
        let passes = (0..reader.u16("passes")?).map(|_| reader.array32("pass").map(Pass)).collect::<Result<_, _>>()?;
        Ok(Self { relay, invited: Invited { nodes, passes } })
    }
}

fn read_key(reader: &mut Decoder) -> Result<PublicKey, DecodeError> {
    PublicKey::from_bytes(reader.array32("node")?).map_err(|_| DecodeError::Invalid("node"))
}

fn put_list<'a>(out: &mut BytesMut, items: impl ExactSizeIterator<Item = &'a [u8; 32]>) {
    out.put_u16(items.len().min(MAX_GUESTS) as u16);
    items.take(MAX_GUESTS).for_each(|item| out.put_slice(item));
}

/// Asks the relay to admit the signer while the invite is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub relay: Instance,
    pub pass: Pass,
}

impl Statement for Claim {
    const CONTEXT: &'static str = "rhio relay claim 1";
    const MAX_LEN: usize = 16 + 32;

    fn put(&self, out: &mut BytesMut) {
        self.relay.put(out);
        out.put_slice(&self.pass.0);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { relay: Instance::read(reader)?, pass: Pass(reader.array32("pass")?) })
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::statement::Signed;

    use super::*;

    #[test]
    fn a_list_reads_back_and_is_no_claim() {
        let key = SigningKey::from_bytes(&[1; 32]);
        let relay = Instance { id: 7, uptime: Some(9) };
        let invited = Invited { nodes: vec![key.verifying_key().into()], passes: vec![Pass::of("a")] };
        let signed = Signed::sign(&key, Guests { relay, invited });
        assert_eq!(Signed::read(signed.raw().clone()), Ok(signed.clone()));
        assert!(Signed::<Claim>::read(signed.raw().clone()).is_err());
        assert_eq!((relay.to_string().as_str(), Instance::parse("7 9")), ("7 9", Some(relay)));
        assert_eq!(Instance::parse("7"), Some(Instance { uptime: None, ..relay }));
    }
}
