//! The paths that the operator uses in a pod, and the names of the objects that it creates. Those are derived from a
//! resource's name, which may have 253 characters, dots, and a digit first.

const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;
/// A pod's revision label is the StatefulSet's name and 11 more characters.
const MAX_STEM: usize = 37;
const HASH_DIGITS: usize = 8;

/// Mount point of the configuration and the credentials.
pub(super) const CONFIG_DIR: &str = "/etc/rhio";
pub(super) const KEY_DIR: &str = "/etc/rhio-key";
pub(super) const KEY_FILE: &str = "private-key";
pub(super) const STATE_DIR: &str = "/var/lib/rhio";
pub(super) const BLOBS_DIR: &str = "/var/lib/rhio/blobs";
pub(super) const TMP_DIR: &str = "/tmp";

/// Of the Service that peers dial.
pub fn service(name: &str) -> String {
    dns_label(name, MAX_LABEL)
}

/// Of the StatefulSet and its headless Service.
pub fn stateful_set(name: &str) -> String {
    format!("{}-server-default", stem(name))
}

/// Of the Secret with the copy of the credentials.
pub fn secret(name: &str) -> String {
    format!("{}-operator-credentials", stem(name))
}

/// The value of the label `app.kubernetes.io/instance`.
pub fn instance(name: &str) -> String {
    if name.len() <= MAX_LABEL { name.to_owned() } else { service(name) }
}

/// A DNS label with room for a suffix.
pub fn stem(name: &str) -> String {
    dns_label(name, MAX_STEM)
}

/// The name itself if it is an RFC 1035 label of at most `max` characters. Otherwise a hash keeps it unique.
fn dns_label(name: &str, max: usize) -> String {
    let prefix = if name.starts_with(|first: char| first.is_ascii_lowercase()) { "" } else { "rhio-" };
    let label = format!("{prefix}{}", name.replace('.', "-"));
    if label == name && name.len() <= max {
        return label;
    }
    let hash = blake3::hash(name.as_bytes()).to_hex();
    label.chars().take(max - HASH_DIGITS - 1).chain(['-']).chain(hash.chars().take(HASH_DIGITS)).collect()
}

/// Whether a reference can name an object. Other text must not become part of a request's URL.
pub fn is_valid(name: &str) -> bool {
    let is_part = |part: &str| {
        let has_only_name_characters = part.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        has_only_name_characters && !part.is_empty() && part.trim_matches('-') == part
    };
    name.len() <= MAX_NAME && name.split('.').all(is_part)
}

/// Whether a name is an RFC 1123 label, as a volume's must be.
pub(super) fn is_label(name: &str) -> bool {
    is_valid(name) && name.len() <= MAX_LABEL && !name.contains('.')
}

/// The path of the operator's copy of the file for a configuration key.
pub(super) fn copy_path(key: &str) -> String {
    format!("{CONFIG_DIR}/{key}")
}
