//! The record of a node's joined peers and invites. Other NATS users may be able to write it, so the node signs it.
//!
//! It is a JSON object. Its member `signature`, which release 0.6 ignores, covers the others in compact form with sorted
//! keys. Every node signs with its own key, so one node's record is not valid for another.

use p2panda_core::{Signature, SigningKey, VerifyingKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use thiserror::Error;

use crate::id::PublicKey;

const CONTEXT: &str = "rhio roster 1";

/// The record as it is stored. Nothing of it is verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRoster {
    #[serde(flatten)]
    content: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    signature: Option<String>,
}

#[derive(Debug, Error)]
pub enum RosterError {
    #[error(
        "the joined peers are not signed by the node's key; if an earlier release has stored them, see \
         docs/operations/upgrade.md#joined-peers"
    )]
    NotSigned,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

impl StoredRoster {
    /// Fails if the roster is not a JSON object.
    pub fn new(key: &SigningKey, roster: &impl Serialize) -> Result<Self, RosterError> {
        let content = serde_json::from_value(serde_json::to_value(roster)?)?;
        Ok(Self { content, signature: None }.sign(key))
    }

    pub fn decode(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    #[must_use]
    pub fn sign(self, key: &SigningKey) -> Self {
        let signature = hex::encode(key.sign(&self.digest()).to_bytes());
        Self { signature: Some(signature), ..self }
    }

    /// Whether it has any signature, valid or not.
    pub fn has_signature(&self) -> bool {
        self.signature.is_some()
    }

    pub fn is_signed_by(&self, node: PublicKey) -> bool {
        let mut signature = [0; 64];
        self.signature.as_ref().is_some_and(|text| hex::decode_to_slice(text, &mut signature).is_ok())
            && VerifyingKey::from_bytes(node.as_bytes())
                .is_ok_and(|key| key.verify(&self.digest(), &Signature::from_bytes(&signature)))
    }

    /// The roster, if this node has signed it.
    pub fn verify<T: DeserializeOwned>(self, node: PublicKey) -> Result<T, RosterError> {
        if !self.is_signed_by(node) {
            return Err(RosterError::NotSigned);
        }
        Ok(serde_json::from_value(Value::Object(self.content))?)
    }

    /// What the signature covers.
    pub fn digest(&self) -> [u8; 32] {
        let mut content = Value::Object(self.content.clone());
        content.sort_all_objects();
        blake3::derive_key(CONTEXT, content.to_string().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_signed_content_is_accepted_and_only_for_its_node() {
        let key = SigningKey::from_bytes(&[1; 32]);
        let node = key.verifying_key().into();
        let roster = json!({"version": u64::MAX, "peers": [{"name": "edge", "endpoints": [["host", 1]]}]});
        let json = serde_json::to_string(&StoredRoster::new(&key, &roster).unwrap()).unwrap();
        let read = |json: &str, node| StoredRoster::decode(json.as_bytes()).unwrap().verify::<Value>(node).ok();
        assert_eq!(read(&json, node), Some(roster.clone()));

        assert_eq!(read(&json, SigningKey::from_bytes(&[2; 32]).verifying_key().into()), None);
        let open = json.strip_suffix('}').unwrap();
        for forged in [
            roster.to_string(),
            json.replace("edge", "other"),
            json.replace(r#""signature":""#, r#""signature":"00"#),
            format!(r#"{open},"invites":[]}}"#),
            format!(r#"{open},"peers":[]}}"#),
        ] {
            assert_eq!(read(&forged, node), None, "{forged}");
        }
    }

    #[test]
    fn the_signed_bytes_are_pinned() {
        let stored = StoredRoster::decode(br#"{"version": 1, "signature": "", "peers": [{"b": 2, "a": 1}]}"#).unwrap();
        assert_eq!(stored.digest(), blake3::derive_key("rhio roster 1", br#"{"peers":[{"a":1,"b":2}],"version":1}"#));
    }
}
