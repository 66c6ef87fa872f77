//! Tables in plain text.

use textwrap::{Options, WordSeparator, WordSplitter};

use super::visible;
use crate::terminal;

/// Number of spaces between the columns of a narrow table.
const NARROW_GAP: usize = 2;
/// Text is not wrapped to fewer characters than this.
const MIN_WRAP_WIDTH: usize = 13;
/// Indentation of the columns that continue a row on another line.
const INDENT: usize = 4;

/// A table with headers and aligned columns.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    /// Minimum width of each column, including the gap.
    min_width: usize,
    /// Number of spaces between columns.
    gap: usize,
    /// Headers of the columns that a narrow terminal does without, the least useful first.
    minor: &'static [&'static str],
}

impl Table {
    /// Creates a table whose columns are at least `min_width` characters wide.
    pub(crate) fn new<const N: usize>(min_width: usize, headers: [&str; N]) -> Self {
        Self::with(min_width, headers.map(str::to_owned).to_vec())
    }

    /// Like [`Table::new`], for a number of columns that is known only at run time.
    pub(crate) fn with(min_width: usize, headers: Vec<String>) -> Self {
        Self {
            rows: vec![headers],
            min_width,
            gap: 3,
            minor: &[],
        }
    }

    /// Creates a table whose columns are only as wide as their content, with smaller gaps.
    pub(crate) fn narrow(headers: Vec<String>) -> Self {
        Self {
            rows: vec![headers],
            min_width: 0,
            gap: NARROW_GAP,
            minor: &[],
        }
    }

    /// Names the columns to leave out, in this order, while the table is too wide for its terminal.
    pub(crate) fn with_minor(self, minor: &'static [&'static str]) -> Self {
        Self { minor, ..self }
    }

    /// Adds a row.
    pub(crate) fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.to_vec());
    }

    /// Adds a row whose length is known only at run time.
    pub(crate) fn add(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    /// The table as text for standard output. Programs get one line per row.
    pub(crate) fn render(&self) -> String {
        let text = self.render_unwrapped();
        match terminal::size(rustix::stdio::stdout()) {
            Some((room, _))
                if !cfg!(test) && text.lines().any(|line| width(line) > room.into()) =>
            {
                self.reduced_to(room.into()).render_within(room.into())
            }
            _ => text,
        }
    }

    /// The table without as many of its empty and minor columns as a width requires.
    fn reduced_to(&self, room: usize) -> Self {
        let mut table = Self {
            rows: self.rows.clone(),
            ..Self::narrow(Vec::new())
        };
        while table
            .render_unwrapped()
            .lines()
            .any(|line| width(line) > room)
        {
            let Some((headers, rows @ [_, ..])) = table.rows.split_first() else {
                break;
            };
            let is_empty = |index: &usize| {
                rows.iter()
                    .filter_map(|row| row.get(*index))
                    .all(String::is_empty)
            };
            let position = |name: &&str| headers.iter().position(|header| header == name);
            let empty = (0..headers.len()).find(is_empty);
            let Some(index) = empty.or_else(|| self.minor.iter().find_map(position)) else {
                break;
            };
            for row in table.rows.iter_mut().filter(|row| index < row.len()) {
                row.remove(index);
            }
        }
        table
    }

    /// Groups the columns into lines of a width. Cells wrap between words, and columns that still do not fit begin a new line.
    fn layout(&self, room: usize) -> Vec<Vec<Column>> {
        let mut lines: Vec<(usize, Vec<Column>)> = Vec::new();
        for index in 0..self.rows.iter().map(Vec::len).max().unwrap_or(0) {
            let cells = Vec::from_iter(
                self.rows
                    .iter()
                    .filter_map(|row| row.get(index))
                    .map(|cell| visible(cell)),
            );
            let full_width = cells.iter().map(|cell| width(cell)).max().unwrap_or(0);
            let words = cells.iter().flat_map(|cell| cell.split(' '));
            let width = words
                .map(width)
                .fold(full_width.min(MIN_WRAP_WIDTH), usize::max);
            let column = Column {
                index,
                width,
                full_width,
            };
            match lines.last_mut() {
                Some((used, line)) if *used + NARROW_GAP + width <= room => {
                    *used += NARROW_GAP + width;
                    line.push(column);
                }
                Some(_) => lines.push((INDENT + width, vec![column])),
                None => lines.push((width, vec![column])),
            }
        }
        for (used, line) in &mut lines {
            for _ in *used..room {
                let wrapped = line
                    .iter_mut()
                    .filter(|column| column.width < column.full_width);
                if let Some(column) = wrapped.min_by_key(|column| column.width) {
                    column.width += 1;
                }
            }
        }
        lines.into_iter().map(|(_, line)| line).collect()
    }

    /// The table for a terminal that would otherwise break it inside of words.
    fn render_within(&self, room: usize) -> String {
        let layout = self.layout(room);
        let mut text = String::new();
        for row in &self.rows {
            for (number, columns) in layout.iter().enumerate() {
                let cells = Vec::from_iter(columns.iter().map(|column| column.wrap(row)));
                for part in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
                    let mut line = " ".repeat(if number == 0 { 0 } else { INDENT });
                    for (column, cell) in columns.iter().zip(&cells) {
                        let words = cell.get(part).map_or("", String::as_str);
                        line.push_str(words);
                        line.push_str(
                            &" ".repeat(column.width.saturating_sub(width(words)) + NARROW_GAP),
                        );
                    }
                    if !line.trim_end().is_empty() {
                        text.extend([line.trim_end(), "\n"]);
                    }
                }
            }
        }
        text
    }

    /// The table with one line per row, also for displays that cut their lines.
    pub(crate) fn render_unwrapped(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let shown = |row: &Vec<String>| row.iter().map(|c| visible(c)).collect();
        let rows: Vec<Vec<String>> = self.rows.iter().map(shown).collect();
        let widths: Vec<usize> = (0..columns)
            .map(|i| {
                let widest = rows.iter().filter_map(|r| r.get(i)).map(|c| width(c)).max();
                (widest.unwrap_or(0) + self.gap).max(self.min_width)
            })
            .collect();
        let mut text = String::new();
        for row in &rows {
            let mut line = String::new();
            for (i, (cell, &wide)) in row.iter().zip(&widths).enumerate() {
                line.push_str(cell);
                if i + 1 < row.len() {
                    line.extend(std::iter::repeat_n(' ', wide - width(cell)));
                }
            }
            text.push_str(&line);
            text.push('\n');
        }
        text
    }
}

/// A column of a table that is fitted to a terminal.
struct Column {
    index: usize,
    width: usize,
    /// The width at which no cell wraps.
    full_width: usize,
}

impl Column {
    /// The lines of its cell in a row.
    fn wrap(&self, row: &[String]) -> Vec<String> {
        let options = Options::new(self.width)
            .break_words(false)
            .word_separator(WordSeparator::AsciiSpace)
            .word_splitter(WordSplitter::NoHyphenation);
        let cell = visible(row.get(self.index).map_or("", String::as_str));
        textwrap::wrap(&cell, options)
            .into_iter()
            .map(String::from)
            .collect()
    }
}

fn width(text: &str) -> usize {
    text.chars().count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_width_breaks_or_loses_a_word() {
        let mut table = Table::new(20, ["NAME", "STATUS", "PORTS"]);
        table.row(
            [
                "shop-web-1",
                "Up 2 minutes (healthy)",
                "0.0.0.0:80->80/tcp, [::]:80->80/tcp",
            ]
            .map(String::from),
        );
        table.row(["shop-db-1", "Exited (0)", ""].map(String::from));
        let words = |text: &str| {
            let mut words = Vec::from_iter(text.split_whitespace().map(String::from));
            words.sort();
            words
        };
        for room in 23..100 {
            let text = table.render_within(room);
            assert!(
                text.lines().all(|line| line.len() <= room),
                "{room}:\n{text}"
            );
            assert_eq!(words(&text), words(&table.render_unwrapped()));
        }
        assert_eq!(
            Vec::from_iter(table.render_within(46).lines()),
            [
                "NAME        STATUS         PORTS",
                "shop-web-1  Up 2 minutes   0.0.0.0:80->80/tcp,",
                "            (healthy)      [::]:80->80/tcp",
                "shop-db-1   Exited (0)",
            ]
        );
    }

    #[test]
    fn empty_and_minor_columns_give_way_before_a_row_is_folded() {
        let mut table =
            Table::new(0, ["NAME", "ID", "CPUS", "SITE", "STATE"]).with_minor(&["ID", "CPUS"]);
        table.row(["h1", "0123456789", "2", "", "up"].map(String::from));
        let within = |room| table.reduced_to(room).render_within(room);
        assert!(within(35).starts_with("NAME  ID          CPUS  SITE  STATE\n"));
        assert!(within(34).starts_with("NAME  ID          CPUS  STATE\n"));
        assert_eq!(within(28), "NAME  CPUS  STATE\nh1    2     up\n");
        assert_eq!(within(10), "NAME\n    STATE\nh1\n    up\n");
    }

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(10, ["NAME", "IMAGE", "PORTS"]);
        table.row(["x-web-1".into(), "busybox".into(), String::new()]);
        table.row(["x-longer-name-1".into(), "a".into(), "80/tcp".into()]);
        assert_eq!(
            table.render(),
            "NAME              IMAGE     PORTS\n\
             x-web-1           busybox   \n\
             x-longer-name-1   a         80/tcp\n"
        );
    }
}
