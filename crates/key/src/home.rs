//! Expands `~` in paths. A shell does that too, but not in configuration files or after `--option=`.

use std::path::{Component, Path, PathBuf};

use crate::redact::check_path;

/// Expands a leading `~` in a path from the command line. Refuses a key that is given in place of a path.
pub fn expand(path: PathBuf) -> Result<PathBuf, &'static str> {
    check_path(&path)?;
    expand_with(path, std::env::var_os("HOME").map(PathBuf::from).as_deref())
}

/// Replaces a leading `~` with `home`.
pub fn expand_with(path: PathBuf, home: Option<&Path>) -> Result<PathBuf, &'static str> {
    let Some(Component::Normal(first)) = path.components().next() else { return Ok(path) };
    if !first.as_encoded_bytes().starts_with(b"~") {
        return Ok(path);
    }
    let Ok(rest) = path.strip_prefix("~") else {
        return Err("refers to another user's home directory (~user), which is not supported");
    };
    let home =
        home.filter(|home| home.is_absolute()).ok_or("starts with ~, but HOME is not set to an absolute path")?;
    Ok(if rest.as_os_str().is_empty() { home.to_owned() } else { home.join(rest) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_begins_at_home_where_it_says_so() {
        let expanded = |path: &str, home: &str| expand_with(path.into(), Some(Path::new(home)));
        for (path, expected) in [
            ("~/key.txt", "/home/me/key.txt"),
            ("~", "/home/me"),
            ("key.txt", "key.txt"),
            ("/~/key.txt", "/~/key.txt"),
            ("./~me", "./~me"),
            ("a/~", "a/~"),
            ("", ""),
        ] {
            assert_eq!(expanded(path, "/home/me").as_deref(), Ok(Path::new(expected)));
        }
        assert!(expanded("~you/key.txt", "/home/me").unwrap_err().contains("another user's"));
        assert!(expanded("~/key.txt", "").is_err() && expand_with("~/key.txt".into(), None).is_err());
    }
}
