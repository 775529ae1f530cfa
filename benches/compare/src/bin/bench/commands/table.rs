//! Reads a table, such as `rows.txt`. A line `[NAME] SIZE ...` begins a section, which gives one [`Dataset`] for each size. Its other lines are:
//!
//! | line | meaning |
//! |---|---|
//! | `once: REQUEST` | prepares the data |
//! | `fill: REQUEST` | the same, repeated until `%s` has had the number of every member |
//! | `size: REQUEST` | returns a number that no row may change much |
//! | `members: NUMBER` | the number of members, if the size stands for something else |
//! | `memory: BYTES` | dstore's memory limit |
//! | `use: NAME` | inserts the lines of another section, which needs no sizes |
//! | `NAME [bulk] [ordered] [warm] [single] [SIZE ...]: REQUEST` | a [`Row`], for these sizes or for all |
//!
//! If Redis lacks a command, its nearest request follows a vertical bar.

use super::template::Template;

/// A row may take so many times Redis's processor time.
pub(super) const BOUND: f64 = 4.0;
/// The bound of a `bulk` row, which stores or deletes hundreds of members where Redis logs one command.
pub(super) const BULK_BOUND: f64 = 12.0;
const BULK_SIZE_MIN: usize = 1_000;

/// The beginnings of the commands that only the oracle has.
const MODULE_PREFIXES: [&str; 8] = ["FT.", "JSON.", "BF.", "CF.", "CMS.", "TOPK.", "TDIGEST.", "TS."];

/// By default, all data fits in dstore's cache.
const MEMORY: &str = "4GiB";

/// The data that a pair of servers gets, and the rows that run on it.
#[derive(Clone, Default)]
pub(super) struct Dataset {
    pub(super) size: usize,
    pub(super) members: usize,
    pub(super) memory: &'static str,
    /// Redis needs its modules for JSON and search.
    pub(super) needs_oracle: bool,
    pub(super) steps: Vec<Step>,
    pub(super) size_request: Option<Template>,
    pub(super) rows: Vec<Row>,
}

/// A step that prepares a dataset.
#[derive(Clone)]
pub(crate) enum Step {
    Once(Template),
    Fill(Template),
}

/// A request that is measured.
#[derive(Clone)]
pub(super) struct Row {
    /// `ROW.SECTION.SIZE`
    pub(super) name: String,
    pub(super) ours: Template,
    pub(super) theirs: Template,
    pub(super) bound: f64,
    /// Its requests depend on their order, so they share one connection.
    pub(super) is_ordered: bool,
    /// One request precedes dstore's turn, because it would use up the turn before the steady state.
    pub(super) is_warmed: bool,
    /// The request is sent only once, because it uses up its data or starts work that a second request would cancel.
    pub(super) is_single: bool,
}

impl Row {
    /// Whether the name begins with `word`. A word with a leading dot names a section, a size, or both.
    pub(super) fn matches(&self, word: &str) -> bool {
        self.name.starts_with(word)
            || (word.starts_with('.') && format!("{}.", self.name).contains(&format!("{word}.")))
    }
}

struct Section {
    name: &'static str,
    sizes: Vec<usize>,
    lines: Vec<&'static str>,
}

pub(super) fn datasets(table: &'static str) -> Vec<Dataset> {
    let mut sections: Vec<Section> = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some((name, sizes)) = line.strip_prefix('[').and_then(|head| head.split_once(']')) {
            let sizes = sizes.split_whitespace().map(|size| size.parse().expect("a size is a number")).collect();
            sections.push(Section { name, sizes, lines: Vec::new() });
            continue;
        }
        let (current, earlier) = sections.split_last_mut().expect("a table begins with a section");
        match line.strip_prefix("use: ") {
            Some(name) => {
                let used = earlier.iter().find(|section| section.name == name).expect("`use` names an earlier section");
                current.lines.extend(&used.lines);
            }
            None => current.lines.push(line),
        }
    }
    sections.iter().flat_map(|section| section.sizes.iter().map(move |size| dataset(section, *size))).collect()
}

fn dataset(section: &Section, size: usize) -> Dataset {
    let needs_oracle = section.lines.iter().any(|line| MODULE_PREFIXES.iter().any(|prefix| line.contains(prefix)));
    let mut dataset = Dataset { size, members: size, memory: MEMORY, needs_oracle, ..Dataset::default() };
    for &line in &section.lines {
        match line.split_once(": ").expect("a line has a request") {
            ("once", request) => dataset.steps.push(Step::Once(Template::parse(request, size))),
            ("fill", request) => dataset.steps.push(Step::Fill(Template::parse(request, size))),
            ("size", request) => dataset.size_request = Some(Template::parse(request, size)),
            ("members", number) => dataset.members = number.parse().expect("`members` has a number"),
            ("memory", bytes) => dataset.memory = bytes,
            (head, request) => dataset.rows.extend(row(section.name, size, head, request)),
        }
    }
    dataset
}

fn row(section: &str, size: usize, head: &str, request: &'static str) -> Option<Row> {
    let words = Vec::from_iter(head.split(' '));
    let sizes = words[1..].iter().filter(|word| !["bulk", "ordered", "warm", "single"].contains(word));
    let sizes: Vec<usize> = sizes.map(|word| word.parse().expect("other options are sizes")).collect();
    let (ours, theirs) = request.split_once(" | ").unwrap_or((request, request));
    let short_size = match size {
        ..1_000 => size.to_string(),
        1_000..1_000_000 => format!("{}k", size / 1_000),
        _ => format!("{}m", size / 1_000_000),
    };
    (sizes.is_empty() || sizes.contains(&size)).then(|| Row {
        name: format!("{}.{section}.{short_size}", words[0]),
        ours: Template::parse(ours, size),
        theirs: Template::parse(theirs, size),
        bound: if words.contains(&"bulk") && size >= BULK_SIZE_MIN { BULK_BOUND } else { BOUND },
        is_ordered: words.contains(&"ordered"),
        is_warmed: words.contains(&"warm"),
        is_single: words.contains(&"single"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_share_the_lines_of_a_section_without_sizes() {
        let datasets = datasets("[shared]\nget 10: GET k\n[a] 10 1000\nmembers: 7\nuse: shared\nset: JSON.SET k $ 1\n");
        let names = Vec::from_iter(datasets.iter().flat_map(|dataset| &dataset.rows).map(|row| row.name.as_str()));
        assert_eq!(names, ["get.a.10", "set.a.10", "set.a.1k"]);
        assert!(datasets.iter().all(|dataset| dataset.members == 7 && dataset.needs_oracle));
    }
}
