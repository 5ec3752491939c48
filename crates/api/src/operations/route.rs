//! HTTP methods and paths.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// An HTTP method, in the order of the `Allow` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// `GET`. Its route also serves `HEAD`, under the same access rule.
    Get,
    /// `POST`.
    Post,
    /// `PUT`.
    Put,
    /// `PATCH`.
    Patch,
    /// `DELETE`.
    Delete,
}

impl Method {
    /// Its name, in upper case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

/// An HTTP route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The method.
    pub method: Method,
    /// The path. `{name}` matches one segment, and `{*name}` the rest of the path.
    pub path: &'static str,
}

impl Route {
    /// The path as an OpenAPI template, in which every parameter is `{name}`.
    pub fn template(self) -> String {
        self.path.replace("{*", "{")
    }

    /// The path with its parameter `name` replaced by the percent-encoded `value`.
    pub fn path_with(self, name: &str, value: &str) -> String {
        self.template().replace(&format!("{{{name}}}"), &encoded(value))
    }
}

/// Percent-encodes a path segment or a query value.
pub fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}
