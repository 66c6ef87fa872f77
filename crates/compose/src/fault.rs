//! Faults: errors in Compose files, with their locations. A load reports all of them, not only the
//! first.

use std::borrow::Cow;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use miette::{Diagnostic, LabeledSpan, NamedSource, SourceCode, SourceSpan};

/// A location in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// Path as the user gave it.
    pub file: PathBuf,
    /// Line, from 1.
    pub line: u32,
    /// Column in characters, from 1.
    pub column: u32,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display().to_string();
        write!(f, "{}:{}:{}", printable(&file), self.line, self.column)
    }
}

/// The text of a file, which faults quote.
pub(crate) type Source = Arc<NamedSource<Arc<str>>>;

/// Escapes control characters, except line breaks and tabs. A terminal could interpret them as
/// commands.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    let is_unsafe = |c: char| c.is_control() && !matches!(c, '\n' | '\t') || reorders_text(c);
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let escape = |c: char| {
        if is_unsafe(c) {
            c.escape_default().to_string()
        } else {
            c.to_string()
        }
    };
    Cow::Owned(text.chars().map(escape).collect())
}

/// Whether a character changes the direction of the text after it (Unicode's annex 9, sections 2.1 to 2.5).
#[must_use]
pub fn reorders_text(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters in a file's text by visible ones of the same length in bytes, so
/// that offsets stay valid.
pub(crate) fn replace_control_characters(text: &Arc<str>) -> Arc<str> {
    let is_bad = |c: char| c.is_control() && !matches!(c, '\n' | '\t' | '\r') || reorders_text(c);
    let lone_return = || text.split('\r').skip(1).any(|rest| !rest.starts_with('\n'));
    if !text.contains(is_bad) && !lone_return() {
        return Arc::clone(text);
    }
    let mut chars = text.chars().peekable();
    let mut visible = String::with_capacity(text.len());
    while let Some(c) = chars.next() {
        let is_bad = is_bad(c) || (c == '\r' && chars.peek() != Some(&'\n'));
        visible.push(match (is_bad, c.len_utf8()) {
            (false, _) => c,
            (true, 1) => '?',
            (true, 2) => '¤',
            (true, _) => char::REPLACEMENT_CHARACTER,
        });
    }
    visible.into()
}

/// What a project needs and does not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missing {
    /// No Compose file was named, and none was found.
    ComposeFile,
    /// The `env_file` with this path.
    EnvFile(PathBuf),
    /// The required variable with this name.
    Variable(String),
}

/// An error in a Compose file.
#[derive(Debug, Clone)]
pub struct Fault {
    /// Error message.
    pub message: String,
    /// How to fix the error.
    pub help: Option<String>,
    /// Location of the error, if known.
    pub location: Option<Location>,
    /// The thing whose absence is the error, if a caller may know better advice.
    pub missing: Option<Box<Missing>>,
    source: Option<Source>,
    /// Number of characters to highlight.
    length: u32,
}

impl Fault {
    /// A fault without a location.
    pub fn new(message: impl Into<String>) -> Self {
        let message: String = message.into();
        Self {
            message: printable(&message).into_owned(),
            help: None,
            location: None,
            missing: None,
            source: None,
            length: 0,
        }
    }

    /// Adds advice on how to fix the error.
    #[must_use]
    pub fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(printable(&help.into()).into_owned());
        self
    }

    /// Notes the thing whose absence is the error.
    #[must_use]
    pub(crate) fn lacking(mut self, what: Missing) -> Self {
        self.missing = Some(Box::new(what));
        self
    }

    /// Adds the location: `line` and `column` from 1, `length` in characters.
    #[must_use]
    pub(crate) fn at(
        mut self,
        file: &Path,
        source: &Source,
        line: u32,
        column: u32,
        length: u32,
    ) -> Self {
        self.location = Some(Location {
            file: file.to_owned(),
            line,
            column,
        });
        self.length = length;
        self.source = Some(Arc::clone(source));
        self
    }
}

/// Converts a location in lines and characters to a byte offset and a length in bytes.
fn byte_range(text: &str, line: u32, column: u32, length: u32) -> (usize, usize) {
    let start_of_line: usize = text
        .split_inclusive('\n')
        .take(line.saturating_sub(1) as usize)
        .map(str::len)
        .sum();
    let rest = &text[start_of_line..];
    let content = rest.split('\n').next().unwrap_or("");
    let mut chars = content
        .char_indices()
        .skip(column.saturating_sub(1) as usize);
    let from = chars.next().map_or(content.len(), |(i, _)| i);
    let to = content
        .char_indices()
        .nth((column.saturating_sub(1) + length) as usize)
        .map_or(content.len(), |(i, _)| i);
    (start_of_line + from, to.saturating_sub(from))
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(location) => write!(f, "{location}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for Fault {}

impl Diagnostic for Fault {
    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        self.help
            .as_ref()
            .map(|h| Box::new(h) as Box<dyn fmt::Display>)
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        self.source.as_deref().map(|s| s as &dyn SourceCode)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        // Compute the range here, so that only displayed faults pay for it.
        let (source, place) = (self.source.as_ref()?, self.location.as_ref()?);
        let range = byte_range(source.inner(), place.line, place.column, self.length);
        let span: SourceSpan = range.into();
        Some(Box::new(std::iter::once(LabeledSpan::new_with_span(
            None, span,
        ))))
    }
}

/// All faults of a project; never empty when returned as an error.
#[derive(Debug, Clone, Default)]
pub struct Faults(pub Vec<Fault>);

impl Faults {
    /// Adds a fault.
    pub fn push(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    /// Whether there are no faults.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the faults as an error, sorted by location, if there are any.
    ///
    /// # Errors
    /// The faults themselves.
    pub fn into_result(mut self) -> Result<(), Self> {
        if self.0.is_empty() {
            return Ok(());
        }
        self.0.sort_by_key(|f| {
            f.location
                .as_ref()
                .map(|l| (l.file.clone(), l.line, l.column))
        });
        Err(self)
    }
}

impl From<Fault> for Faults {
    fn from(fault: Fault) -> Self {
        Self(vec![fault])
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, fault) in self.0.iter().enumerate() {
            if i > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{fault}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Faults {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        assert_eq!(printable("a\u{202e}b"), "a\\u{202e}b");
        assert_eq!(printable("a\u{1b}[2J\n\tb"), "a\\u{1b}[2J\n\tb");
        let text: Arc<str> = "é\u{1b}[2J\u{9b}b\rc\r\n\td".into();
        let visible = replace_control_characters(&text);
        assert_eq!(&*visible, "é?[2J¤b?c\r\n\td");
        assert_eq!(visible.len(), text.len());
        let fault = Fault::new("`\u{1b}[2J` is unknown").help("leave out \u{7}");
        assert_eq!(fault.to_string(), "`\\u{1b}[2J` is unknown");
        assert_eq!(fault.help.as_deref(), Some("leave out \\u{7}"));
    }
}
