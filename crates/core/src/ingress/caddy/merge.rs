//! Puts a site together as caddy-docker-proxy and Caddy do: merges its blocks, and replaces `import` by snippets.

use std::collections::BTreeMap;

use super::tree::{Line, MAX_DEPTH, Source};
use crate::ingress::servers::Servers;

/// Size of all that one site imports. Snippets that import each other could have millions of lines.
const MAX_IMPORTED_BYTES: usize = 128 << 10;
/// Blocks for one address. Each of them merges all.
const MAX_BLOCKS: usize = 200;
/// The size that a line has besides its words.
const LINE_BYTES: usize = 64;

/// A label that closes a site, and the reason.
type Failure = (String, String);

/// All blocks of the cluster that sites may use.
pub(super) struct Library<'l> {
    pub(super) sources: &'l [Source<'l>],
    pub(super) servers: &'l Servers<'l>,
    /// By their names, without the parentheses.
    pub(super) snippets: BTreeMap<&'l str, Vec<&'l Line>>,
}

fn spend(budget: &mut usize, bytes: usize) -> Result<(), String> {
    *budget = budget.checked_sub(bytes).ok_or_else(|| {
        format!(
            "the imports of the site exceed the limit of {} KiB",
            MAX_IMPORTED_BYTES >> 10
        )
    })?;
    Ok(())
}

/// The arguments of an import that a word such as `{args[:]}` or `{args[1:3]}` stands for.
fn range_of<'a>(word: &str, arguments: &'a [String]) -> Option<&'a [String]> {
    let inner = word.strip_prefix("{args[")?.strip_suffix("]}")?;
    let (from, to) = inner.split_once(':')?;
    let index = |text: &str, default: usize| match text {
        "" => Some(default),
        text => text.parse().ok(),
    };
    arguments.get(index(from, 0)?..index(to, arguments.len())?)
}

fn size_of_lines(lines: &[Line]) -> usize {
    let size = |line: &Line| {
        let words = line.arguments.iter().chain([&line.name, &line.label]);
        LINE_BYTES + words.map(String::len).sum::<usize>() + size_of_lines(&line.children)
    };
    lines.iter().map(size).sum()
}

/// The lines of an import that a line `{block}` or `{blocks.NAME}` stands for.
fn passed<'i>(line: &Line, import: &'i Line) -> Option<&'i [Line]> {
    if !line.arguments.is_empty() || !line.children.is_empty() {
        return None;
    }
    if line.name == "{block}" {
        return Some(&import.children);
    }
    let name = line.name.strip_prefix("{blocks.")?.strip_suffix('}')?;
    match import.children.iter().rfind(|child| child.name == name) {
        Some(child) => child.arguments.is_empty().then_some(&child.children),
        None => Some(&[]),
    }
}

/// Replaces `{args[0]}` and the older `{args.0}` in a word.
fn fill_word(word: &str, arguments: &[String], budget: &mut usize) -> Result<String, String> {
    spend(budget, word.len() + 1)?;
    if word.starts_with("{block") {
        return Err(format!("{word} is supported only for whole lines"));
    }
    let mut parts = word.split("{args");
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (index, rest) = part.split_once('}').unwrap_or((part, ""));
        let number = index.trim_matches(['[', ']', '.']).parse::<usize>().ok();
        let argument = number.and_then(|number| arguments.get(number));
        let argument = argument.ok_or_else(|| format!("{{args{index}}} has no value"))?;
        spend(budget, argument.len())?;
        filled.extend([argument, rest]);
    }
    Ok(filled)
}

impl Library<'_> {
    fn owner(&self, line: &Line) -> Option<&String> {
        self.servers.owner(self.sources[line.source].stack)
    }

    pub(super) fn has_same_owner(&self, line: &Line, other: &Line) -> bool {
        self.owner(line) == self.owner(other)
    }

    /// Whether a block counts for a line. Another owner's login would see the requests.
    pub(super) fn applies(&self, block: &Line, to: &Line) -> bool {
        self.owner(block).is_none() || self.has_same_owner(block, to)
    }

    /// Adds lines to a block. Lines with the same words share their blocks, unless their owners differ.
    fn merge(&self, block: &mut Vec<Line>, lines: Vec<Line>) {
        if block.is_empty() {
            *block = lines;
            return;
        }
        for line in lines {
            // Each `reverse_proxy` keeps its route, so that `up` refuses a second one for the same requests.
            let same = block.iter_mut().find(|known| {
                (&known.name, &known.arguments) == (&line.name, &line.arguments)
                    && line.name != "reverse_proxy"
                    && self.has_same_owner(known, &line)
            });
            match same {
                Some(known) => self.merge(&mut known.children, line.children),
                None => block.push(line),
            }
        }
        block.sort_by(|a, b| (a.position, &a.name).cmp(&(b.position, &b.name)));
    }

    /// The lines of several blocks. Those from other services than that of `user` say so in their labels.
    fn merged(&self, blocks: &[&Line], user: &Line) -> Vec<Line> {
        let mut all = Vec::new();
        for &block in blocks {
            let is_own = std::ptr::eq(block, user);
            let mut copy = block.clone();
            copy.change_all(&mut |line| {
                line.is_own = is_own;
                if line.source != user.source {
                    line.label = format!("{} of {}", line.label, self.sources[line.source].name());
                }
            });
            self.merge(&mut all, copy.children);
        }
        all
    }

    /// Makes a line of a snippet one of the block that imports it.
    fn adopt(&self, line: &mut Line, import: &Line, budget: &mut usize) -> Result<(), String> {
        spend(budget, LINE_BYTES)?;
        let mut words = Vec::new();
        for word in std::iter::once(&line.name).chain(&line.arguments) {
            match range_of(word, &import.arguments[1..]) {
                Some(range) => {
                    spend(budget, range.iter().map(|word| word.len() + 1).sum())?;
                    words.extend_from_slice(range);
                }
                None => words.push(fill_word(word, &import.arguments[1..], budget)?),
            }
        }
        let name = words.first().cloned().unwrap_or_default();
        let arguments = words.get(1..).unwrap_or_default();
        let gets_lines = |child: &Line| passed(child, import).is_some_and(|all| !all.is_empty());
        let is_filled = name != line.name
            || arguments != line.arguments
            || line.children.iter().any(gets_lines);
        // An admin's snippet shares its login server with other owners, and no other server.
        if is_filled || !self.has_same_owner(line, import) && name != "forward_auth" {
            line.source = import.source;
        }
        (line.name, line.arguments, line.is_own) = (name, arguments.to_vec(), import.is_own);
        line.children = self.adopt_all(std::mem::take(&mut line.children), import, budget)?;
        Ok(())
    }

    /// The same for a block of a snippet, whose placeholders give way to the lines that the import passes.
    fn adopt_all(
        &self,
        lines: Vec<Line>,
        import: &Line,
        budget: &mut usize,
    ) -> Result<Vec<Line>, String> {
        let mut adopted = Vec::new();
        for mut line in lines {
            if let Some(passed) = passed(&line, import) {
                spend(budget, LINE_BYTES + size_of_lines(passed))?;
                adopted.extend_from_slice(passed);
            } else {
                self.adopt(&mut line, import, budget)?;
                adopted.push(line);
            }
        }
        Ok(adopted)
    }

    /// The lines that an `import` stands for.
    fn imported(&self, import: &Line, budget: &mut usize) -> Result<Vec<Line>, String> {
        let name = import.arguments.first().ok_or("it names no snippet")?;
        let all = self.snippets.get(name.as_str()).into_iter().flatten();
        let blocks = Vec::from_iter(all.copied().filter(|block| self.applies(block, import)));
        if blocks.is_empty() {
            return Err(format!(
                "no label and no base Caddyfile defines snippet {name}, and files are not imported"
            ));
        }
        self.adopt_all(self.merged(&blocks, import), import, budget)
    }

    fn expand(
        &self,
        lines: Vec<Line>,
        depth: usize,
        budget: &mut usize,
    ) -> Result<Vec<Line>, Failure> {
        let mut expanded = Vec::new();
        for mut line in lines {
            if depth > MAX_DEPTH {
                let why = format!("its blocks and imports exceed the limit of {MAX_DEPTH} levels");
                return Err((line.label, why));
            }
            if line.name == "import" {
                let imported = self.imported(&line, budget);
                let imported = imported.map_err(|why| (line.label, why))?;
                expanded.extend(self.expand(imported, depth + 1, budget)?);
            } else {
                line.children = self.expand(line.children, depth + 1, budget)?;
                expanded.push(line);
            }
        }
        Ok(expanded)
    }

    /// The whole site that a block is part of. `blocks` are all for its address that apply to it.
    pub(super) fn site(&self, own: &Line, blocks: &[&Line]) -> Result<Line, Failure> {
        if blocks.len() > MAX_BLOCKS {
            let why = format!("the blocks for its address exceed the limit of {MAX_BLOCKS}");
            return Err((own.label.clone(), why));
        }
        let mut budget = MAX_IMPORTED_BYTES;
        Ok(Line {
            children: self.expand(self.merged(blocks, own), 1, &mut budget)?,
            label: own.label.clone(),
            source: own.source,
            ..Line::default()
        })
    }
}
