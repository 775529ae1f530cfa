//! [`Template`]: a request of one or more commands, joined by semicolons. [`Values`] fills in its placeholders.
//!
//! `{20 WORDS }` repeats words 20 times, `{n` as often as the dataset's size, and `{*` for one chunk of a fill.
//! A command after `?` may answer with null, zero or an empty array.
//!
//! | placeholder | value |
//! |---|---|
//! | `%n`, `%h`, `%c` | the size, half of it, and the length of a chunk |
//! | `%r`, `%b` | a random number below the size, and below eight times the size |
//! | `%s` | one such number for the whole request; repetitions count on from it |
//! | `%e`, `%t` | `%s` plus nine, and plus half the size |
//! | `%u`, `%o` | a number that no earlier request had, counting from the size; that number less the size |
//! | `%R`, `%S` and so on | the name of the member with that number |
//! | `%v`, `%V`, `%f` | 100 random bytes; as many as the size; six random digits |
//! | `%d` | the last string that a `once` line returned |
//! | `%_`, `%/` | a space, a newline |

use std::sync::LazyLock;

use dstore_bench::load::noise;
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};

/// Members in one command of a fill. It divides all larger sizes.
const CHUNK_MAX: usize = 500;

/// Each value is a part of these bytes.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(4 << 20, 1));

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Template {
    pub(super) commands: Vec<Command>,
    /// The number of members that one request covers.
    pub(super) stride: usize,
}

#[derive(Clone)]
pub(super) struct Command {
    pub(super) text: &'static str,
    pub(super) may_be_empty: bool,
    /// Runs of words, each with its number of repetitions.
    runs: Vec<(usize, Vec<&'static str>)>,
}

impl Template {
    pub(super) fn parse(text: &'static str, size: usize) -> Template {
        let commands = Vec::from_iter(text.split("; ").map(|command| Command::parse(command, size)));
        let least = if text.contains("%c") { size.min(CHUNK_MAX) } else { 1 };
        let stride = commands.iter().flat_map(|command| &command.runs).map(|run| run.0).fold(least, usize::max);
        Template { commands, stride }
    }

    pub(super) fn has_word(&self, word: &str) -> bool {
        self.commands.iter().flat_map(|command| &command.runs).any(|(_, words)| words.contains(&word))
    }
}

impl Command {
    fn parse(marked: &'static str, size: usize) -> Command {
        let text = marked.trim_start_matches('?');
        let mut runs = vec![(1, Vec::new())];
        for word in text.split(' ') {
            match word.strip_prefix('{') {
                Some("n") => runs.push((size, Vec::new())),
                Some("*") => runs.push((size.min(CHUNK_MAX), Vec::new())),
                Some(count) => runs.push((count.parse().expect("a count follows a brace"), Vec::new())),
                None if word == "}" => runs.push((1, Vec::new())),
                None => runs.last_mut().expect("there is a first run").1.push(word),
            }
        }
        Command { text, may_be_empty: text != marked, runs }
    }
}

/// The state of the placeholders for one server.
pub(super) struct Values {
    size: usize,
    random: Seeded,
    unused: usize,
    /// The value of `%d`.
    pub(super) kept: Vec<u8>,
}

impl Values {
    pub(super) fn new(size: usize) -> Values {
        Values { size, random: Seeded::new(1), unused: size, kept: Vec::new() }
    }

    /// Appends the next request of a row.
    pub(super) fn write_next(&mut self, output: &mut Vec<u8>, template: &Template) {
        let first = self.random.choose(self.size);
        self.write(output, template, first);
        self.unused += template.stride;
    }

    /// Appends a request in which `%s` counts from `first`.
    pub(super) fn write(&mut self, output: &mut Vec<u8>, template: &Template, first: usize) {
        for command in &template.commands {
            let mut arguments = Vec::new();
            for (count, words) in &command.runs {
                for at in 0..*count {
                    let (same, unused) = ((first + at) % self.size, self.unused + at);
                    arguments.extend(words.iter().map(|word| self.expand(word, same, unused)));
                }
            }
            pack(output, &Vec::from_iter(arguments.iter().map(Vec::as_slice)));
        }
    }

    fn expand(&mut self, word: &str, same: usize, unused: usize) -> Vec<u8> {
        let mut parts = word.split('%').map(str::as_bytes);
        let mut output = parts.next().unwrap_or_default().to_vec();
        for part in parts {
            match part[0] {
                b'_' => output.push(b' '),
                b'/' => output.push(b'\n'),
                b'd' => output.extend(&self.kept),
                b'v' => output.extend(self.noise(100)),
                b'V' => output.extend(self.noise(self.size)),
                b'f' => output.extend(format!("{:06}", self.random.choose(1_000_000)).as_bytes()),
                letter @ b'A'..=b'Z' => {
                    output.extend(format!("member:{:09}", self.number(letter, same, unused)).as_bytes());
                }
                letter => output.extend(self.number(letter, same, unused).to_string().as_bytes()),
            }
            output.extend(&part[1..]);
        }
        output
    }

    fn noise(&mut self, bytes: usize) -> &'static [u8] {
        &NOISE[self.random.choose(NOISE.len() - bytes)..][..bytes]
    }

    fn number(&mut self, letter: u8, same: usize, unused: usize) -> usize {
        match letter.to_ascii_lowercase() {
            b'n' => self.size,
            b'h' => self.size / 2,
            b'c' => self.size.min(CHUNK_MAX),
            b'r' => self.random.choose(self.size),
            b'b' => self.random.choose(self.size * 8),
            b's' => same,
            b'e' => same + 9,
            b't' => same + self.size / 2,
            b'u' => unused,
            b'o' => unused - self.size,
            _ => panic!("%{} is no placeholder", char::from(letter)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_a_request_share_new_members_and_requests_do_not() {
        let template = Template::parse("A {2 %u } %h; ?B [%O", 10);
        let (mut values, mut output) = (Values::new(10), Vec::new());
        values.write_next(&mut output, &template);
        values.write_next(&mut output, &template);
        let text = String::from_utf8(output).unwrap();
        let words = Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$'])));
        assert_eq!(words.join(" "), "A 10 11 5 B [member:000000000 A 12 13 5 B [member:000000002");
    }
}
