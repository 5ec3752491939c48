//! Which log lines a test waits for, counts or allows.

use super::LogLine;

/// Selects log lines by code, fields and text. A plain `&str` converts to an exact code.
#[derive(Debug, Clone, Copy)]
pub struct LogEvent<'a> {
    code: Option<&'a str>,
    /// A field without a value only has to be present.
    fields: [Option<(&'a str, Option<&'a str>)>; 4],
    text: &'a str,
}

impl<'a> LogEvent<'a> {
    /// Lines with exactly this code.
    pub const fn code(code: &'a str) -> Self {
        Self { code: Some(code), ..Self::containing("") }
    }

    /// Lines of any code that contain this text, in the message or in a field.
    pub const fn containing(text: &'a str) -> Self {
        Self { code: None, fields: [None; 4], text }
    }

    /// Every event of a subscription.
    pub const fn subscription() -> Self {
        Self::containing("").has("subscription")
    }

    /// Every event of a publication.
    pub const fn publication() -> Self {
        Self::containing("").has("publication")
    }

    /// A publication or subscription is waiting, with any error code.
    pub const fn waiting() -> Self {
        Self::containing("waiting: ").has("remedy")
    }

    /// A startup step failed and is retried, with any error code.
    pub const fn startup_retry() -> Self {
        // The quote ends the message in the JSON record.
        Self::containing("; retrying\"").field("level", "ERROR")
    }

    /// Only lines that contain this text, in the message or in a field.
    pub const fn text(self, text: &'a str) -> Self {
        Self { text, ..self }
    }

    /// Only lines whose field has this value.
    pub const fn field(self, name: &'a str, value: &'a str) -> Self {
        self.require(name, Some(value))
    }

    /// Only lines that have this field.
    pub const fn has(self, name: &'a str) -> Self {
        self.require(name, None)
    }

    const fn require(mut self, name: &'a str, value: Option<&'a str>) -> Self {
        let mut free = 0;
        while self.fields[free].is_some() {
            free += 1;
        }
        self.fields[free] = Some((name, value));
        self
    }

    /// Whether it selects this line.
    pub fn matches(&self, line: &LogLine) -> bool {
        let contains = |text: &str| line.raw.contains(text) || line.message.contains(text);
        let has = |&(name, wanted): &(&str, Option<&str>)| {
            line.field(name).is_some_and(|value| wanted.is_none_or(|wanted| value.as_str() == Some(wanted)))
        };
        self.code.is_none_or(|code| line.code() == code) && self.fields.iter().flatten().all(has) && contains(self.text)
    }
}

impl<'a> From<&'a str> for LogEvent<'a> {
    fn from(code: &'a str) -> Self {
        Self::code(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_is_exact_and_fields_and_text_narrow_it() {
        let line = LogLine::parse(r#"{"level":"WARN","fields":{"message":"slow","code":"peer_slow","peer":"ab"}}"#);
        let event = LogEvent::code("peer_slow");
        assert!(event.has("peer").field("peer", "ab").text("slow").matches(&line));
        for other in [LogEvent::code("peer"), event.has("key"), event.field("peer", "a"), event.text("fast")] {
            assert!(!other.matches(&line), "{other:?}");
        }
    }
}
