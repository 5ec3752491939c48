//! Why something that a user asked for was not done.

/// Why a request was not done.
#[derive(Clone, Debug)]
pub struct CommandError {
    /// As in HTTP: 4xx the request is wrong, 5xx something here is.
    pub code: u16,
    /// One sentence.
    pub reason: String,
}

impl CommandError {
    /// A failure with its sentence.
    pub fn new(code: u16, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into() }
    }
}
