//! The value of `network.proxy`.

use rhio_core::secret::Secret;
use url::Url;

/// The HTTP proxy for connections to relays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Proxy {
    /// As `HTTPS_PROXY` and `NO_PROXY` say.
    #[default]
    Environment,
    /// None, whatever the environment says.
    Direct,
    /// An `http://` or `https://` URL with a host and no path. Its credentials are percent-encoded.
    Url(Secret),
}

impl Proxy {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self::Direct);
        }
        Self::parse_url(text).map(|url| Self::Url(Secret::new(url)))
    }

    /// Parses `http[s]://[user:password@]host[:port]`.
    ///
    /// # Errors
    /// What is wrong with the text, as in "has port 0". It never quotes the text, which may hold a password.
    pub fn parse_url(text: &str) -> Result<Url, &'static str> {
        let scheme = text.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        match scheme.as_deref() {
            Some("http" | "https") => {}
            Some(scheme) if scheme.starts_with("socks") => return Err("names a SOCKS proxy, which is not supported"),
            _ => return Err("does not start with http:// or https://"),
        }
        // An unencoded delimiter in a password makes the user name the host, which errors and logs would show.
        let is_bare = |url: &Url| url.path() == "/" && url.query().is_none() && url.fragment().is_none();
        match Url::parse(text) {
            Ok(url) if url.port() == Some(0) => Err("has port 0"),
            Ok(url) if is_bare(&url) => Ok(url),
            _ if text.contains('@') => {
                Err("is not a valid proxy URL (in credentials, write / as %2F, ? as %3F, # as %23 and \\ as %5C)")
            }
            Ok(_) => Err("has a path or a query (PAC files are not supported)"),
            Err(_) => Err("has an invalid host or port"),
        }
    }

    /// The configured value without credentials; `None` if the environment decides.
    pub fn without_credentials(&self) -> Option<String> {
        match self {
            Self::Environment => None,
            Self::Direct => Some("none".to_owned()),
            Self::Url(url) => Some(Url::parse(url.expose()).ok()?.origin().ascii_serialization()),
        }
    }
}
