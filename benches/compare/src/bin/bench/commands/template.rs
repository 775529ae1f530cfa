//! [`Template`]: a request of one or more commands, joined by semicolons. [`super::values`] lists its placeholders.
//!
//! | syntax | meaning |
//! |---|---|
//! | `{20 WORDS }` | repeats words 20 times; `{n` as often as the dataset's size, and `{*` for one chunk of a fill |
//! | `%(20,TEXT%)`, `%(n,TEXT%)` | repeats text inside a word. The character after the count separates the repetitions |
//! | `20*COMMAND`, `n*COMMAND` | repeats a command |
//! | `?COMMAND` | the command may answer with null, zero or an empty array |
//! | backticks | enclose a word that has spaces or begins with a brace |
//!
//! The cursor of a command with `WITHCURSOR` is read to its end.

/// Members in one command of a fill. It divides all larger sizes.
pub(crate) const CHUNK_MAX: usize = 500;

/// See the [module](self).
#[derive(Clone)]
pub(crate) struct Template {
    pub(crate) commands: Vec<Command>,
    /// The number of members that one request covers.
    pub(crate) stride: usize,
}

#[derive(Clone)]
pub(crate) struct Command {
    pub(crate) text: &'static str,
    pub(crate) may_be_empty: bool,
    pub(crate) repetitions: usize,
    /// The index on which the command opens a cursor.
    pub(crate) cursor_index: Option<&'static str>,
    /// Runs of words, each with its number of repetitions.
    pub(crate) runs: Vec<(usize, Vec<Word>)>,
}

pub(crate) type Word = Vec<Piece>;

#[derive(Clone, PartialEq)]
pub(crate) enum Piece {
    Text(&'static str),
    Placeholder { letter: u8, number: Option<usize> },
    Repeated { count: usize, separator: u8, pieces: Vec<Piece> },
}

impl Template {
    pub(crate) fn parse(text: &'static str, size: usize) -> Template {
        let commands = Vec::from_iter(text.split("; ").map(|command| Command::parse(command, size)));
        let least = if text.contains("%c") { size.min(CHUNK_MAX) } else { 1 };
        let counts = commands.iter().flat_map(|command| command.runs.iter().map(|run| run.0 * command.repetitions));
        let stride = counts.fold(least, usize::max);
        Template { commands, stride }
    }

    pub(crate) fn has_word(&self, text: &'static str) -> bool {
        let word = vec![Piece::Text(text)];
        self.commands.iter().flat_map(|command| &command.runs).any(|(_, words)| words.contains(&word))
    }

    /// The command for each reply to one request, with its position in [`Template::commands`].
    pub(crate) fn replies(&self) -> impl Iterator<Item = (usize, &Command)> {
        self.commands
            .iter()
            .enumerate()
            .flat_map(|(at, command)| std::iter::repeat_n((at, command), command.repetitions))
    }
}

impl Command {
    fn parse(marked: &'static str, size: usize) -> Command {
        let mut text = marked.trim_start_matches('?');
        let repetitions = take_count(&mut text, size).unwrap_or(1);
        let text = text.trim_start_matches('*');
        let mut runs = vec![(1, Vec::new())];
        let mut rest = text;
        while !rest.is_empty() {
            let quoted = rest.strip_prefix('`').map(|quoted| quoted.split_once('`').expect("backticks come in pairs"));
            let (mut word, after) = quoted.or_else(|| rest.split_once(' ')).unwrap_or((rest, ""));
            rest = after.trim_start();
            match word.strip_prefix('{').filter(|_| quoted.is_none()) {
                Some("n") => runs.push((size, Vec::new())),
                Some("*") => runs.push((size.min(CHUNK_MAX), Vec::new())),
                Some(count) => runs.push((count.parse().expect("a count follows a brace"), Vec::new())),
                None if word == "}" => runs.push((1, Vec::new())),
                None => runs.last_mut().expect("there is a first run").1.push(take_pieces(&mut word, size)),
            }
        }
        let cursor_index = text.split(' ').nth(1).filter(|_| text.contains(" WITHCURSOR"));
        Command { text, may_be_empty: marked.starts_with('?'), repetitions, cursor_index, runs }
    }
}

/// Parses `rest` to its end, or to the `%)` that closes the current repetition.
fn take_pieces(rest: &mut &'static str, size: usize) -> Vec<Piece> {
    let mut pieces = Vec::new();
    while let Some((text, after)) = rest.split_once('%') {
        pieces.push(Piece::Text(text));
        *rest = after;
        let number = take_number(rest);
        match take_byte(rest) {
            b')' => return pieces,
            b'(' => {
                let count = take_count(rest, size).expect("a count follows `%(`");
                let separator = take_byte(rest);
                pieces.push(Piece::Repeated { count, separator, pieces: take_pieces(rest, size) });
            }
            letter => pieces.push(Piece::Placeholder { letter, number }),
        }
    }
    pieces.push(Piece::Text(std::mem::take(rest)));
    pieces
}

fn take_count(rest: &mut &str, size: usize) -> Option<usize> {
    let Some(after) = rest.strip_prefix('n') else { return take_number(rest) };
    *rest = after;
    Some(size)
}

fn take_number(rest: &mut &str) -> Option<usize> {
    let (digits, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    *rest = after;
    digits.parse().ok()
}

fn take_byte(rest: &mut &str) -> u8 {
    let (first, after) = rest.split_at_checked(1).expect("a placeholder is complete");
    *rest = after;
    first.as_bytes()[0]
}
