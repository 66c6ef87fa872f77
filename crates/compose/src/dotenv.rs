//! Parses environment files in the `.env` dialect (compose-spec, environment files): comments,
//! `export`, quotes with escapes, values over several lines, variables, and names that inherit
//! their value.

use std::collections::BTreeMap;

use crate::template::{self, TemplateFault, Variables};

/// A fault with its line, from 1.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DotenvFault {
    pub(crate) line: u32,
    pub(crate) message: String,
    /// The name of the required variable that is not set.
    pub(crate) lacking: Option<String>,
}

/// Names and values in the order of the file.
pub(crate) type Pairs = Vec<(String, String)>;

/// The content of an environment file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Parsed {
    pub(crate) pairs: Pairs,
    /// Variables in values that are not set and have no default, with the lines that use them.
    pub(crate) unset: Vec<(u32, String)>,
    /// The lines with only a name, which has no value to inherit.
    pub(crate) dropped: Vec<u32>,
}

/// Looks up variables in the outer environment first, then in earlier lines of the file.
struct Scope<'a> {
    outer: &'a dyn Fn(&str) -> Option<String>,
    file: &'a BTreeMap<String, String>,
    line: u32,
    unset: &'a mut Vec<(u32, String)>,
}

impl Variables for Scope<'_> {
    fn get(&self, name: &str) -> Option<String> {
        (self.outer)(name).or_else(|| self.file.get(name).cloned())
    }

    fn unset(&mut self, name: &str) {
        self.unset.push((self.line, name.to_owned()));
    }
}

/// Parses a file. `outer` provides the values of names without a value, and of variables in values.
pub(crate) fn parse(
    text: &str,
    outer: &dyn Fn(&str) -> Option<String>,
) -> Result<Parsed, DotenvFault> {
    parse_after(text, outer, BTreeMap::new())
}

/// Parses a file that follows others, whose values are in `known`.
pub(crate) fn parse_after(
    text: &str,
    outer: &dyn Fn(&str) -> Option<String>,
    mut known: BTreeMap<String, String>,
) -> Result<Parsed, DotenvFault> {
    let text = text.replace("\r\n", "\n");
    let Parsed {
        mut pairs,
        mut unset,
        mut dropped,
    } = Parsed::default();
    let mut rest = text.as_str();
    let mut line = 1;
    // The text up to which lines have been counted.
    let mut counted = rest;
    let mut quote_ends_on = None;
    loop {
        rest = skip_blank(rest);
        line += line_breaks(counted, rest);
        counted = rest;
        if rest.is_empty() {
            return Ok(Parsed {
                pairs,
                unset,
                dropped,
            });
        }
        let at = |fault: TemplateFault| DotenvFault {
            line,
            message: fault.message,
            lacking: fault.lacking,
        };
        let (name, separator, after) = parse_name(rest).map_err(|message| {
            at(if quote_ends_on == Some(line) {
                "text after the closing quote: put the whole value in one pair of quotes".to_owned()
            } else {
                message
            }
            .into())
        })?;
        if separator != Some('=') && separator != Some(':') {
            if let Some(value) = outer(name) {
                known.insert(name.to_owned(), value.clone());
                pairs.push((name.to_owned(), value));
            } else {
                dropped.push(line);
            }
            rest = after;
            continue;
        }
        let mut scope = Scope {
            outer,
            file: &known,
            line,
            unset: &mut unset,
        };
        let (value, after) = parse_value(after, &mut scope).map_err(at)?;
        let is_quoted = !after.is_empty() && !after.starts_with('\n');
        quote_ends_on = is_quoted.then(|| line + line_breaks(rest, after));
        known.insert(name.to_owned(), value.clone());
        pairs.push((name.to_owned(), value));
        rest = after;
    }
}

/// Parses a file in `raw` format. The value is the literal text after `=`.
pub(crate) fn parse_raw(
    text: &str,
    outer: &dyn Fn(&str) -> Option<String>,
) -> Result<Pairs, DotenvFault> {
    let mut pairs = Pairs::new();
    for (line, number) in text.lines().zip(1..) {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line.trim(), outer(line.trim())),
        };
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(DotenvFault {
                line: number,
                lacking: None,
                message: format!("{name:?} is not a variable name"),
            });
        }
        if let Some(value) = value {
            pairs.push((name.to_owned(), value));
        }
    }
    Ok(pairs)
}

/// Counts the line breaks in `text` before `rest`, which must be its end.
fn line_breaks(text: &str, rest: &str) -> u32 {
    let passed = &text[..text.len() - rest.len()];
    u32::try_from(passed.matches('\n').count()).unwrap_or(u32::MAX)
}

fn skip_blank(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        match text.strip_prefix('#') {
            Some(comment) => text = comment.find('\n').map_or("", |i| &comment[i..]),
            None => return text,
        }
    }
}

/// Returns a name, the separator after it (`None` if the name has no value), and the remaining
/// text.
fn parse_name(text: &str) -> Result<(&str, Option<char>, &str), String> {
    let text = match text.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest.trim_start_matches([' ', '\t']),
        _ => text,
    };
    let end = text.find(['=', ':', '\n', '#']).unwrap_or(text.len());
    // A comment also ends a name without a value.
    let separator = text[end..].chars().next();
    let name = text[..end].trim_end();
    // The reference accepts `=value`.
    if name.is_empty() && !matches!(separator, Some('=' | ':')) {
        return Err("a line must begin with a variable name".to_owned());
    }
    if name.contains(char::is_whitespace) {
        return Err(format!("a variable name cannot contain a space: {name:?}"));
    }
    if let Some(c) = name
        .chars()
        .find(|c| !(c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']')))
    {
        return Err(format!(
            "unexpected character {c:?} in variable name {name:?}"
        ));
    }
    let rest = match separator {
        Some('#') => text[end..].find('\n').map_or("", |i| &text[end + i..]),
        Some(c) => &text[end + c.len_utf8()..],
        None => "",
    };
    let separator = separator.filter(|c| matches!(c, '=' | ':'));
    Ok((name, separator, rest))
}

/// Returns a value and the remaining text.
fn parse_value<'a>(text: &'a str, scope: &mut Scope) -> Result<(String, &'a str), TemplateFault> {
    let text = text.trim_start_matches([' ', '\t', '\u{b}', '\u{c}']);
    match text.chars().next() {
        Some(quote @ ('"' | '\'')) => parse_quoted(text, quote, scope),
        _ => {
            let end = text.find('\n').unwrap_or(text.len());
            let line = &text[..end];
            // A `#` begins a comment only after a space.
            let line = line.find(" #").map_or(line, |i| &line[..i]);
            let value = template::substitute(line.trim_end(), scope)?;
            Ok((value, &text[end..]))
        }
    }
}

fn parse_quoted<'a>(
    text: &'a str,
    quote: char,
    scope: &mut Scope,
) -> Result<(String, &'a str), TemplateFault> {
    let mut escaped = false;
    let end = text
        .char_indices()
        .skip(1)
        .find(|(_, c)| {
            let ends = *c == quote && !escaped;
            escaped = *c == '\\' && !escaped;
            ends
        })
        .map(|(i, _)| i)
        .ok_or_else(|| {
            let line = text.lines().next().unwrap_or_default();
            format!("a quote is not closed: {line}")
        })?;
    let raw = &text[1..end];
    let rest = &text[end + 1..];
    // Another variable may follow on the same line. Files that are also shell scripts may have a
    // semicolon here.
    let rest = rest.strip_prefix(';').unwrap_or(rest);
    let value = if quote == '"' {
        template::substitute(&unescape(raw), scope)?
    } else {
        raw.replace("\\'", "'")
    };
    Ok((value, rest))
}

fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('a') => out.push('\u{7}'),
            Some('b') => out.push('\u{8}'),
            Some('f') => out.push('\u{c}'),
            Some('v') => out.push('\u{b}'),
            Some('0') => {
                let digits: String = chars
                    .clone()
                    .take(3)
                    .take_while(|c| c.is_digit(8))
                    .collect();
                let code = u32::from_str_radix(&digits, 8).unwrap_or(0);
                out.extend(char::from_u32(code));
                chars.by_ref().take(digits.len()).for_each(drop);
            }
            Some('$') => out.push_str("$$"),
            Some(other @ ('"' | '\\')) => out.push(other),
            Some(other) => {
                out.push('\\');
                out.push(other);
            }
            None => out.push('\\'),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Vec<(String, String)> {
        let parsed = parse(text, &|name| (name == "OUT").then(|| "outer".to_owned()));
        parsed.unwrap().pairs
    }

    fn one(text: &str) -> String {
        parsed(text).pop().unwrap().1
    }

    #[test]
    fn dialect() {
        assert_eq!(one("A=b"), "b");
        assert_eq!(one("export A = b # c"), "b");
        assert_eq!(one("A=b#c"), "b#c");
        assert_eq!(one("A: yaml style"), "yaml style");
        assert_eq!(one("A='$B \\n'"), "$B \\n");
        assert_eq!(one("A=\"two\\nlines\""), "two\nlines");
        assert_eq!(one("A=\"over\nlines\" # c"), "over\nlines");
        assert_eq!(one("B=1\nA=${B}-${OUT}-${C:-d}"), "1-outer-d");
        assert_eq!(one("A="), "");
        assert_eq!(
            parsed("OUT\nNONE\n"),
            vec![("OUT".to_owned(), "outer".to_owned())]
        );
        assert_eq!(parsed("# only\n\n"), vec![]);
        assert_eq!(one("A=1\r\nB=2\r\n"), "2");
        assert_eq!(one("=x"), "x");
        assert_eq!(parsed("A='1' B=2\n").len(), 2);
        assert_eq!(parsed("A=\"1\"; # c\nB='2';").len(), 2);
    }

    #[test]
    fn unset_variables_have_lines() {
        let text = "A=1\nB=\"\n\n$NONE\"\n# c\nC=$A${OTHER-}$LAST\n";
        let unset = parse(text, &|_| None).unwrap().unset;
        assert_eq!(unset, [(2, "NONE".to_owned()), (6, "LAST".to_owned())]);
    }

    #[test]
    fn faults_have_lines() {
        let fault = |text| parse(text, &|_| None).unwrap_err();
        assert_eq!(fault("A=1\nB C=2").line, 2);
        assert_eq!(fault("A=\"open").line, 1);
        assert_eq!(fault("\n\n/=x\n").line, 3);
        assert_eq!(fault("A=\"\n\n\"\nB='x\ny' 'z'\n").line, 5);
        assert!(fault("A='x' 'y'").message.contains("closing quote"));
        assert!(!fault("A='x'\n'y'").message.contains("closing quote"));
    }
}
