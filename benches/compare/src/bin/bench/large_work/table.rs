//! Reads a table of cases, such as `core.txt`. A line `[NAME] [modules] [spread]` begins a [`Section`]. Its other lines are:
//!
//! | line | meaning |
//! |---|---|
//! | `once: REQUEST`, `fill: REQUEST` | prepare the data, as in the [benchmark `commands`](crate::commands::table) |
//! | `deadline: REQUEST` | writes the member `%s` with the deadline `%d`, in milliseconds since 1970. By default that is a key beside the data |
//! | `writer: REQUEST` | what the writers of the same key send |
//! | `use: NAME` | inserts the cases of a section that has no data |
//! | `NAME [keeps] [spread]: [REQUEST => ]REQUEST` | a [`Case`]. A request before the arrow prepares it, and its last string or number is `%d` |
//!
//! After a case that writes, the servers start anew, unless it `keeps` the data fit for the next case. A case also runs across ranges if it
//! names the key `l` or `to`, or if it or its section is `spread`.

use dstore_resp::CommandSpec;

use crate::commands::table::Step;
use crate::commands::template::{Command, Template};

/// The built-in tables.
pub(super) const TABLES: [&str; 2] = [include_str!("core.txt"), include_str!("modules.txt")];

/// The key for a case's result. It is deleted after the case.
pub(super) const RESULT_KEY: &str = "to";

const DEADLINE_BESIDE: &str = "SET expiring:%s v PXAT %d";

/// Data of one size, and the cases that run on it.
pub(super) struct Section {
    pub(super) size: usize,
    /// Redis needs its modules.
    pub(super) needs_oracle: bool,
    pub(super) steps: Vec<Step>,
    pub(super) deadline: Template,
    pub(super) writer: Template,
    pub(super) cases: Vec<Case>,
}

/// A request that is measured.
pub(super) struct Case {
    /// `CASE.SECTION`
    pub(super) name: String,
    pub(super) preparation: Option<Template>,
    pub(super) request: Template,
    pub(super) spoils_data: bool,
    pub(super) crosses_ranges: bool,
}

impl Case {
    fn parse(section: &[&str], head: &str, text: &'static str, size: usize) -> Case {
        let words = Vec::from_iter(head.split(' '));
        assert!(words[1..].iter().all(|word| ["keeps", "spread"].contains(word)), "`{head}` has an unknown option");
        let (preparation, request) = text.split_once(" => ").map_or((None, text), |(first, then)| (Some(first), then));
        let (preparation, request) = (preparation.map(|it| Template::parse(it, size)), Template::parse(request, size));
        let writes =
            |template: &Template| template.commands.iter().any(|it| spec_of(it).is_none_or(CommandSpec::writes));
        let spoils_data = !words.contains(&"keeps") && (writes(&request) || preparation.as_ref().is_some_and(writes));
        let is_spread = words.contains(&"spread") || section.contains(&"spread");
        let crosses_ranges = is_spread || request.has_word("l") || request.has_word(RESULT_KEY);
        Case { name: format!("{}.{}", words[0], section[0]), preparation, request, spoils_data, crosses_ranges }
    }

    /// Whether the name begins with `word`. A word with a leading dot names a section.
    pub(super) fn matches(&self, word: &str) -> bool {
        if word.starts_with('.') { self.name.ends_with(word) } else { self.name.starts_with(word) }
    }
}

/// A command's row in the table of commands.
fn spec_of(command: &Command) -> Option<&'static CommandSpec> {
    let mut words = command.text.split(' ').map(str::as_bytes);
    let spec = CommandSpec::lookup(words.next()?)?;
    if spec.is_container() { spec.subcommand(words.next()?) } else { Some(spec) }
}

/// The sections of a table that have data, at one size.
pub(super) fn sections(table: &'static str, size: usize) -> Vec<Section> {
    let mut all: Vec<(Vec<&str>, Vec<&'static str>)> = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(head) = line.strip_prefix('[') {
            all.push((head.split([']', ' ']).filter(|word| !word.is_empty()).collect(), Vec::new()));
            continue;
        }
        let ((_, lines), earlier) = all.split_last_mut().expect("a table begins with a section");
        match line.strip_prefix("use: ") {
            Some(name) => lines.extend(&earlier.iter().find(|it| it.0[0] == name).expect("`use` names a section").1),
            None => lines.push(line),
        }
    }
    all.iter().filter_map(|(head, lines)| section(head, lines, size)).collect()
}

fn section(head: &[&str], lines: &[&'static str], size: usize) -> Option<Section> {
    let (mut steps, mut cases, mut deadline, mut writer) = (Vec::new(), Vec::new(), DEADLINE_BESIDE, None);
    for line in lines {
        match line.split_once(": ").expect("a line has a request") {
            ("once", request) => steps.push(Step::Once(Template::parse(request, size))),
            ("fill", request) => steps.push(Step::Fill(Template::parse(request, size))),
            ("deadline", request) => deadline = request,
            ("writer", request) => writer = Some(request),
            (name, request) => cases.push(Case::parse(head, name, request, size)),
        }
    }
    if steps.is_empty() {
        return None;
    }
    let [deadline, writer] = [deadline, writer.expect("data has a `writer`")].map(|it| Template::parse(it, size));
    Some(Section { size, needs_oracle: head.contains(&"modules"), steps, deadline, writer, cases })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The complexities of commands that touch few records, whatever their arguments.
    const BOUNDED: [&str; 5] = ["O(1)", "O(log(N))", "O(log(N)) in the", "O(log N) in the", "O(K) in the number of"];

    /// Commands without a case, by their reason.
    const EXEMPT: [(&str, &str); 5] = [
        (
            "a request moves one bounded piece",
            "bf.loadchunk bf.scandump cf.loadchunk cf.scandump kv.watch kv.tsbackfill kv.tsmerge kv.tsrestore kv.tsunlist kv.vdump kv.vrestore kv.xmerge",
        ),
        (
            "they touch one member, or one small record",
            "cf.add cf.addnx ft.add ft.get tdigest.trimmed_mean topk.list ts.alter ts.decrby ts.incrby vlinks",
        ),
        ("they touch definitions, and no data", "ft._list ft.syndump ft.synupdate function kv.setting kv.user script"),
        ("they are for tests and tools", "kv.lastid pfdebug pfselftest"),
        ("it is RESTORE by another name", "restore-asking"),
    ];

    fn cases() -> Vec<Case> {
        TABLES.into_iter().flat_map(|table| sections(table, 10)).flat_map(|section| section.cases).collect()
    }

    fn can_touch_many_records(spec: &CommandSpec) -> bool {
        let is_bounded = |it: &&str| spec.complexity == *it || (!it.ends_with(')') && spec.complexity.starts_with(it));
        spec.is_evaluated() && !spec.is_container() && !BOUNDED.iter().any(is_bounded)
    }

    #[test]
    fn every_command_that_can_touch_many_records_has_a_case() {
        let exempt = BTreeSet::from_iter(EXEMPT.iter().flat_map(|(_, names)| names.split(' ')));
        let wanted = CommandSpec::all().iter().filter(|spec| can_touch_many_records(spec)).map(|spec| spec.full_name);
        let mut missing = BTreeSet::from_iter(wanted.filter(|name| !exempt.contains(name.split('|').next().unwrap())));
        for command in cases().iter().flat_map(|case| &case.request.commands) {
            missing.remove(spec_of(command).expect(command.text).full_name);
        }
        assert!(missing.is_empty(), "add cases to a table in large_work/ for {missing:?}");
        assert!(exempt.iter().all(|name| CommandSpec::lookup(name.as_bytes()).is_some()), "an exempt command is gone");
    }

    #[test]
    fn a_case_has_a_distinct_name_and_knows_what_it_needs() {
        let cases = cases();
        assert_eq!(BTreeSet::from_iter(cases.iter().map(|case| &case.name)).len(), cases.len());
        let needs = |name: &str| {
            let case = cases.iter().find(|case| case.name == name).unwrap();
            (case.spoils_data, case.crosses_ranges)
        };
        let found = ["smembers.set", "spop.set", "sunionstore.set", "del.keys"].map(needs);
        assert_eq!(found, [(false, false), (true, false), (false, true), (true, true)]);
    }
}
