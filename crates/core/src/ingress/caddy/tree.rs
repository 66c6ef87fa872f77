//! Labels as a tree of directives. `caddy.1_handle.reverse_proxy` is a directive in the block of another one.

use crate::ingress::traefik::Labelled;

/// Levels of directives. Real labels have about five.
const MAX_DEPTH: usize = 16;

/// A line of a Caddyfile, with its block.
#[derive(Debug)]
pub(super) struct Directive<'a> {
    pub(super) service: Labelled<'a>,
    /// Its part of the label.
    pub(super) key: &'a str,
    /// The same without the numbers that order directives and keep them apart.
    pub(super) name: &'a str,
    /// Its label, or else the first one in its block.
    pub(super) label: &'a str,
    pub(super) arguments: Vec<&'a str>,
    pub(super) children: Vec<Directive<'a>>,
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// The position and the name in a key such as `1_handle_0`.
fn read_key(key: &str) -> (u64, &str) {
    let first = key.split_once('_').filter(|(number, _)| is_number(number));
    let (position, rest) = first.map_or((None, key), |(number, rest)| (number.parse().ok(), rest));
    let last = rest
        .rsplit_once('_')
        .filter(|(_, number)| is_number(number));
    (
        position.unwrap_or(u64::MAX),
        last.map_or(rest, |(name, _)| name),
    )
}

/// The words of a value. Quoted texts and templates are one word each.
fn words(mut text: &str) -> Vec<&str> {
    let mut words = Vec::new();
    loop {
        text = text.trim_start();
        let quoted = ["\"", "`"]
            .iter()
            .find_map(|quote| text.strip_prefix(quote)?.split_once(quote));
        let template_end = text
            .starts_with("{{")
            .then(|| text.find("}}"))
            .flatten()
            .map(|at| at + 2);
        let end = template_end
            .or(text.find(char::is_whitespace))
            .unwrap_or(text.len());
        let (word, rest) = quoted.unwrap_or(text.split_at(end));
        if text.is_empty() {
            return words;
        }
        words.push(word);
        text = rest;
    }
}

/// The blocks in the labels of a service: sites, snippets and global options.
pub(super) fn blocks<'a>(service: &Labelled<'a>) -> Vec<Directive<'a>> {
    let mut blocks = Vec::new();
    for (label, value) in service.labels {
        let first = label.split('.').next().unwrap_or_default();
        let Some(number) = first.strip_prefix("caddy") else {
            continue;
        };
        let number = number.strip_prefix('_').unwrap_or(number);
        if !label.contains('.') && !number.is_empty() && !is_number(number) {
            continue;
        }
        let mut level: &mut Vec<Directive> = &mut blocks;
        let mut keys = label.splitn(MAX_DEPTH, '.').peekable();
        while let Some(key) = keys.next() {
            // Labels are sorted, so a known key is near the end.
            let at = level
                .iter()
                .rposition(|known| known.key == key)
                .unwrap_or_else(|| {
                    level.push(Directive {
                        service: *service,
                        key,
                        name: read_key(key).1,
                        label,
                        arguments: Vec::new(),
                        children: Vec::new(),
                    });
                    level.len() - 1
                });
            if keys.peek().is_none() {
                level[at].arguments = words(value);
            }
            level = &mut level[at].children;
        }
    }
    sort(&mut blocks);
    blocks
}

fn sort(directives: &mut [Directive<'_>]) {
    directives.sort_by_key(|directive| read_key(directive.key).0);
    directives
        .iter_mut()
        .for_each(|directive| sort(&mut directive.children));
}
