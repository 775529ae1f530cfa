//! [`Values`] fills in the placeholders of a [`Template`]. A dataset has as many members as its size, unless its section says otherwise.
//!
//! | placeholder | value |
//! |---|---|
//! | `%n`, `%h`, `%c` | the size, half of it, and the length of a chunk |
//! | `%r`, `%b` | the number of a random member; a random number below eight times the size |
//! | `%s` | one random member's number for the whole request; repeated words and commands count on from it |
//! | `%e`, `%t` | `%s` plus nine, and plus half the size |
//! | `%u`, `%o` | a number that no member and no earlier request had; that number less the members |
//! | `%i` | the number of the innermost repetition, from zero |
//! | `%20r`; `%20s` and so on | a random number below 20; that number modulo 20 |
//! | `%R`, `%S` and so on | the name of the member with that number |
//! | `%v`, `%20v`, `%V` | 100 random bytes; 20; as many as the size |
//! | `%a`, `%20a`, `%A` | the same with letters |
//! | `%f` | six random digits |
//! | `%w` | a word from `word1` to `word9999`, by Zipf's law |
//! | `%20x`, `%X` | a vector of 32-bit floats with 20 dimensions; with as many as the size |
//! | `%20j`, `%J` | the same as a JSON array |
//! | `%p` | a vector of two 32-bit floats near (52.5, 13.4) |
//! | `%d` | the last string that a `once` line returned |
//! | `%_`, `%/`, `%%` | a space, a newline, a percent sign |

use std::sync::LazyLock;

use dstore_bench::load::noise;
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};

use super::template::{CHUNK_MAX, Piece, Template};

/// Each value is a part of these bytes.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(4 << 20, 1));
const VALUE_BYTES: usize = 100;

const VOCABULARY_WORDS: f64 = 10_000.0;

/// Vectors form clusters, as embeddings do. No index helps among uniformly random vectors of many dimensions.
const CLUSTERS: usize = 50;

/// See the [module](self).
pub(crate) struct Values {
    size: usize,
    members: usize,
    random: Seeded,
    unused: usize,
    /// The value of `%d`.
    pub(crate) kept: Vec<u8>,
}

/// The values of `%s`, `%u` and `%i` at one place in a request.
#[derive(Clone, Copy)]
struct Counters {
    same: usize,
    unused: usize,
    repetition: usize,
}

impl Values {
    pub(crate) fn new(size: usize, members: usize) -> Values {
        Values { size, members, random: Seeded::new(1), unused: members, kept: Vec::new() }
    }

    /// Appends the next request of a row.
    pub(crate) fn write_next(&mut self, output: &mut Vec<u8>, template: &Template) {
        let first = self.random.choose(self.members);
        self.write(output, template, first);
        self.unused += template.stride;
    }

    /// Appends a request in which `%s` counts from `first`.
    pub(crate) fn write(&mut self, output: &mut Vec<u8>, template: &Template, first: usize) {
        for command in &template.commands {
            for copy in 0..command.repetitions {
                let mut arguments = Vec::new();
                for (count, words) in &command.runs {
                    for at in 0..*count {
                        let offset = copy * count + at;
                        let repetition = if *count == 1 { copy } else { at };
                        let counters = Counters {
                            same: (first + offset) % self.members,
                            unused: self.unused + offset,
                            repetition,
                        };
                        for word in words {
                            let mut argument = Vec::new();
                            self.expand(&mut argument, word, counters);
                            arguments.push(argument);
                        }
                    }
                }
                pack(output, &Vec::from_iter(arguments.iter().map(Vec::as_slice)));
            }
        }
    }

    fn expand(&mut self, output: &mut Vec<u8>, pieces: &[Piece], counters: Counters) {
        for piece in pieces {
            match piece {
                Piece::Text(text) => output.extend(text.as_bytes()),
                Piece::Placeholder { letter, number } => self.fill_in(output, *letter, *number, counters),
                Piece::Repeated { count, separator, pieces } => {
                    for repetition in 0..*count {
                        if repetition > 0 {
                            output.push(*separator);
                        }
                        self.expand(output, pieces, Counters { repetition, ..counters });
                    }
                }
            }
        }
    }

    fn fill_in(&mut self, output: &mut Vec<u8>, letter: u8, number: Option<usize>, counters: Counters) {
        let length = if letter.is_ascii_uppercase() { self.size } else { number.unwrap_or(VALUE_BYTES) };
        match letter {
            b'_' => output.push(b' '),
            b'/' => output.push(b'\n'),
            b'%' => output.push(b'%'),
            b'd' => output.extend(&self.kept),
            b'v' | b'V' => output.extend(self.noise(length)),
            b'a' | b'A' => output.extend(self.noise(length).iter().map(|byte| b'a' + byte % 26)),
            b'f' => output.extend(format!("{:06}", self.random.choose(1_000_000)).as_bytes()),
            b'w' => output.extend(format!("word{}", VOCABULARY_WORDS.powf(self.fraction()) as usize).as_bytes()),
            b'x' | b'X' => output.extend(self.vector(length).into_iter().flat_map(f32::to_le_bytes)),
            b'j' | b'J' => output.extend(format!("{:?}", self.vector(length)).as_bytes()),
            b'p' => {
                for centre in [52.5, 13.4] {
                    output.extend(((centre + (self.fraction() - 0.5) / 5.0) as f32).to_le_bytes());
                }
            }
            b'A'..=b'Z' => output.extend(format!("member:{:09}", self.number(letter, number, counters)).as_bytes()),
            _ => output.extend(self.number(letter, number, counters).to_string().as_bytes()),
        }
    }

    fn noise(&mut self, bytes: usize) -> &'static [u8] {
        &NOISE[self.random.choose(NOISE.len() - bytes)..][..bytes]
    }

    /// A random number from zero to below one.
    fn fraction(&mut self) -> f64 {
        self.random.choose(1_000_000) as f64 / 1e6
    }

    /// The cosine distance is about 0.2 within a cluster, and about 1 between clusters.
    fn vector(&mut self, dimensions: usize) -> Vec<f32> {
        let centre = &NOISE[self.random.choose(CLUSTERS) * dimensions..];
        // The noise has the 90 characters from the space on.
        let signed = |byte: &u8| f32::from(byte - b' ') / 89.0 - 0.5;
        centre
            .iter()
            .zip(self.noise(dimensions))
            .map(|(centre, offset)| signed(centre) + signed(offset) / 2.0)
            .collect()
    }

    fn number(&mut self, letter: u8, modulus: Option<usize>, counters: Counters) -> usize {
        let number = match letter.to_ascii_lowercase() {
            b'n' => self.size,
            b'h' => self.size / 2,
            b'c' => self.size.min(CHUNK_MAX),
            b'r' => self.random.choose(modulus.unwrap_or(self.members)),
            b'b' => self.random.choose(self.size * 8),
            b's' => counters.same,
            b'e' => counters.same + 9,
            b't' => counters.same + self.size / 2,
            b'u' => counters.unused,
            b'o' => counters.unused - self.members,
            b'i' => counters.repetition,
            _ => panic!("%{} is no placeholder", char::from(letter)),
        };
        modulus.map_or(number, |modulus| number % modulus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The arguments of two requests on ten members.
    fn two_requests(text: &'static str, size: usize) -> Vec<String> {
        let template = Template::parse(text, size);
        let (mut values, mut output) = (Values::new(size, 10), Vec::new());
        values.write_next(&mut output, &template);
        values.write_next(&mut output, &template);
        let text = String::from_utf8(output).unwrap();
        text.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned).collect()
    }

    #[test]
    fn commands_of_a_request_share_new_members_and_requests_do_not() {
        let words = two_requests("A {2 %u } %h; ?B [%O", 10);
        assert_eq!(words.join(" "), "A 10 11 5 B [member:000000000 A 12 13 5 B [member:000000002");
    }

    #[test]
    fn repeated_commands_count_on() {
        assert_eq!(two_requests("n*A %i:%u:%3u", 2).join(" "), "A 0:10:1 A 1:11:2 A 0:12:0 A 1:13:1");
    }

    #[test]
    fn repetitions_nest_inside_a_quoted_word() {
        assert_eq!(two_requests("A `{%(2 %i=%(n,%i%)%)}` %%", 3)[..3], ["A", "{0=0,1,2 1=0,1,2}", "%"]);
    }
}
