//! Parses the regular expressions of ARGREP: POSIX extended ones over bytes, with the escapes and errors that Redis has.

const MISSING_PARENTHESIS: &str = "ERR invalid regular expression: Missing ')'";
const MISSING_BRACKET: &str = "ERR invalid regular expression: Missing ']'";
const MISSING_BRACE: &str = "ERR invalid regular expression: Missing '}'";
const BAD_REPETITION: &str = "ERR invalid regular expression: Invalid use of repetition operators";
const BAD_BOUNDS: &str = "ERR invalid regular expression: Invalid contents of {}";
const BAD_RANGE: &str = "ERR invalid regular expression: Invalid character range";
const BAD_CLASS: &str = "ERR invalid regular expression: Unknown character class name";
const BAD_FLAGS: &str = "ERR invalid regular expression: Invalid regexp";
pub(super) const TOO_LARGE: &str = "ERR invalid regular expression: Out of memory";

/// Redis's limit for the numbers in `{}`.
const REPETITIONS_MAX: u32 = 255;
/// The most groups inside each other. Parser and compiler recurse.
pub(super) const NESTING_MAX: usize = 100;

/// A set of bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct ByteSet([u64; 4]);

impl ByteSet {
    fn of(has: impl Fn(&u8) -> bool) -> ByteSet {
        let mut set = ByteSet::default();
        (0..128).filter(has).for_each(|byte| set.insert(byte));
        set
    }

    fn insert(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    pub(super) fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] >> (byte % 64) & 1 == 1
    }

    fn inverted(self) -> ByteSet {
        ByteSet(self.0.map(|bits| !bits))
    }

    fn with(self, other: ByteSet) -> ByteSet {
        ByteSet(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    /// With both cases of its letters. They are all in the second word, 32 bits apart.
    fn folded(mut self) -> ByteSet {
        const LETTERS: u64 = 0x07FF_FFFE_07FF_FFFE;
        self.0[1] |= (self.0[1] & LETTERS).rotate_left(32);
        self
    }
}

pub(super) fn is_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

fn is_space(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// A condition on the position between two bytes.
#[derive(Clone, Copy)]
pub(super) enum Assertion {
    Start,
    End,
    WordStart,
    WordEnd,
    /// `\b`, or `\B` if false.
    Boundary(bool),
}

/// A parsed expression.
pub(super) enum Node {
    Byte(ByteSet),
    Assert(Assertion),
    Sequence(Vec<Node>),
    Choice(Vec<Node>),
    Repeat { node: Box<Node>, min: u32, max: Option<u32> },
}

/// The options that `(?in)` sets.
#[derive(Clone, Copy)]
struct Flags {
    ignores_case: bool,
    dot_stops_at_newline: bool,
}

impl Flags {
    fn set_of(self, set: ByteSet) -> ByteSet {
        if self.ignores_case { set.folded() } else { set }
    }

    fn literal(self, byte: u8) -> Node {
        let mut set = ByteSet::default();
        set.insert(byte);
        Node::Byte(self.set_of(set))
    }
}

/// Parses an expression, or gives the text of its error.
pub(super) fn parse(pattern: &[u8], ignores_case: bool) -> Result<Node, &'static str> {
    if pattern.is_empty() {
        return Err("ERR regular expression is empty");
    }
    let mut parser = Parser { rest: pattern, open_groups: 0, nesting: 0, groups: 0, highest_reference: None };
    let node = parser.choice(Flags { ignores_case, dot_stops_at_newline: false })?;
    match parser.highest_reference {
        None => Ok(node),
        Some(group) if group > parser.groups => Err("ERR invalid regular expression: Invalid back reference"),
        Some(_) => Err("ERR regular expression backreferences are not supported"),
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    /// Without an open group, `)` is a literal.
    open_groups: usize,
    nesting: usize,
    groups: u32,
    highest_reference: Option<u32>,
}

impl Parser<'_> {
    fn take(&mut self, prefix: &[u8]) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    /// Takes up to `len_max` digits. None if there is none.
    fn number(&mut self, radix: u32, len_max: usize) -> Option<u32> {
        let digits = self.rest.iter().take(len_max).map_while(|byte| char::from(*byte).to_digit(radix));
        let (len, number) = digits
            .fold((0, 0_u32), |(len, number), digit| (len + 1, number.saturating_mul(radix).saturating_add(digit)));
        self.rest = &self.rest[len..];
        (len > 0).then_some(number)
    }

    fn choice(&mut self, flags: Flags) -> Result<Node, &'static str> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(TOO_LARGE);
        }
        let mut branches = vec![self.sequence(flags)?];
        while self.take(b"|") {
            branches.push(self.sequence(flags)?);
        }
        self.nesting -= 1;
        Ok(Node::Choice(branches))
    }

    fn sequence(&mut self, flags: Flags) -> Result<Node, &'static str> {
        let mut nodes = Vec::new();
        while self.rest.first().is_some_and(|byte| *byte != b'|' && (*byte != b')' || self.open_groups == 0)) {
            if self.take(b"\\Q") {
                while !self.take(b"\\E")
                    && let Some(byte) = self.next()
                {
                    nodes.push(flags.literal(byte));
                }
                continue;
            }
            let mut node = self.atom(flags)?;
            while let Some((min, max)) = self.repetition()? {
                node = Node::Repeat { node: Box::new(node), min, max };
            }
            nodes.push(node);
        }
        Ok(Node::Sequence(nodes))
    }

    /// The least and the most repetitions of the last atom, if an operator follows.
    fn repetition(&mut self) -> Result<Option<(u32, Option<u32>)>, &'static str> {
        let Some(operator @ (b'*' | b'+' | b'?' | b'{')) = self.rest.first().copied() else { return Ok(None) };
        self.next();
        let bounds = match operator {
            b'*' => (0, None),
            b'+' => (1, None),
            b'?' => (0, Some(1)),
            _ => self.bounds()?,
        };
        // A `?` asks for the shortest match. That does not change whether there is one.
        if !self.take(b"?") && matches!(self.rest, [b'*' | b'+', ..]) {
            return Err(BAD_REPETITION);
        }
        Ok(Some(bounds))
    }

    /// Reads what follows a `{`.
    fn bounds(&mut self) -> Result<(u32, Option<u32>), &'static str> {
        let min = self.number(10, usize::MAX);
        let has_comma = self.take(b",");
        let max = if has_comma { self.number(10, usize::MAX) } else { min };
        if max.is_some() && min > max {
            return Err(BAD_BOUNDS);
        }
        if min.max(max) > Some(REPETITIONS_MAX) {
            return Err("ERR invalid regular expression: Maximum repetition in {} larger than 255");
        }
        match self.next() {
            None => Err(MISSING_BRACE),
            Some(b'}') if min.is_some() || has_comma => Ok((min.unwrap_or(0), max)),
            Some(_) => Err(BAD_BOUNDS),
        }
    }

    fn atom(&mut self, flags: Flags) -> Result<Node, &'static str> {
        // An operator without an atom repeats the empty text.
        let Some(byte) = self.rest.first().copied().filter(|byte| !b"*+?{".contains(byte)) else {
            return Ok(Node::Sequence(Vec::new()));
        };
        self.next();
        Ok(match byte {
            b'(' => self.group(flags)?,
            b'[' => Node::Byte(self.bracket(flags)?),
            b'\\' => self.escape(flags)?,
            b'.' if flags.dot_stops_at_newline => Node::Byte(ByteSet::of(|byte| *byte == b'\n').inverted()),
            b'.' => Node::Byte(ByteSet::default().inverted()),
            b'^' => Node::Assert(Assertion::Start),
            b'$' => Node::Assert(Assertion::End),
            _ => flags.literal(byte),
        })
    }

    /// Reads what follows a `(`.
    fn group(&mut self, mut flags: Flags) -> Result<Node, &'static str> {
        if self.take(b"?") {
            let mut is_on = true;
            loop {
                match self.next().ok_or(BAD_FLAGS)? {
                    b'i' => flags.ignores_case = is_on,
                    b'n' => flags.dot_stops_at_newline = is_on,
                    // These only choose among matches.
                    b'r' | b'U' => {}
                    b'-' => is_on = false,
                    b':' => break,
                    // Flags without a group, and a comment, extend to the end of the enclosing group.
                    b')' => return self.choice(flags),
                    b'#' => {
                        while self.next().ok_or(BAD_FLAGS)? != b')' {}
                        return self.choice(flags);
                    }
                    _ => return Err(BAD_FLAGS),
                }
            }
        } else {
            self.groups += 1;
        }
        self.open_groups += 1;
        let node = self.choice(flags)?;
        self.open_groups -= 1;
        if self.take(b")") { Ok(node) } else { Err(MISSING_PARENTHESIS) }
    }

    /// Reads what follows a `\`.
    fn escape(&mut self, flags: Flags) -> Result<Node, &'static str> {
        let letter = self.next().ok_or("ERR invalid regular expression: Trailing backslash")?;
        let class = |set: ByteSet| Node::Byte(if letter.is_ascii_uppercase() { set.inverted() } else { set });
        Ok(match letter {
            b'd' | b'D' => class(ByteSet::of(u8::is_ascii_digit)),
            b's' | b'S' => class(ByteSet::of(is_space)),
            b'w' | b'W' => class(ByteSet::of(is_word)),
            b'b' | b'B' => Node::Assert(Assertion::Boundary(letter == b'b')),
            b'<' => Node::Assert(Assertion::WordStart),
            b'>' => Node::Assert(Assertion::WordEnd),
            b'a' => flags.literal(0x07),
            b'e' => flags.literal(0x1B),
            b'f' => flags.literal(0x0C),
            b'n' => flags.literal(b'\n'),
            b'r' => flags.literal(b'\r'),
            b't' => flags.literal(b'\t'),
            b'x' => {
                let has_braces = self.take(b"{");
                let code = self.number(16, if has_braces { usize::MAX } else { 2 }).unwrap_or(0);
                if has_braces && !self.take(b"}") {
                    return Err(MISSING_BRACE);
                }
                // A code stands for one byte, also if case is ignored.
                let exact = Flags { ignores_case: false, ..flags };
                u8::try_from(code).map_or(Node::Byte(ByteSet::default()), |byte| exact.literal(byte))
            }
            b'0'..=b'9' => {
                self.highest_reference = self.highest_reference.max(Some(u32::from(letter - b'0')));
                Node::Sequence(Vec::new())
            }
            _ => flags.literal(letter),
        })
    }

    /// Reads what follows a `[`. A backslash is a literal there.
    fn bracket(&mut self, flags: Flags) -> Result<ByteSet, &'static str> {
        let is_negated = self.take(b"^");
        let (mut set, start) = (ByteSet::default(), self.rest.len());
        loop {
            let is_first = self.rest.len() == start;
            self.rest = match *self.rest {
                [] => return Err(MISSING_BRACKET),
                [b']', ..] if !is_first => break,
                [low, b'-', high, ref rest @ ..] if high != b']' => {
                    if low > high {
                        return Err(BAD_RANGE);
                    }
                    (low..=high).for_each(|byte| set.insert(byte));
                    rest
                }
                [b'[', b'.' | b'=', ..] => return Err("ERR invalid regular expression: Unknown collating element"),
                [b'[', b':', ref rest @ ..] => {
                    let len = rest.iter().position(|byte| *byte == b':').ok_or(BAD_CLASS)?;
                    set = set.with(named_class(&rest[..len]).ok_or(BAD_CLASS)?);
                    rest.get(len + 2..).unwrap_or_default()
                }
                [b'-', next, ..] if next != b']' && !is_first => return Err(BAD_RANGE),
                [byte, ref rest @ ..] => {
                    set.insert(byte);
                    rest
                }
            };
        }
        self.next();
        Ok(if is_negated { flags.set_of(set).inverted() } else { flags.set_of(set) })
    }
}

fn named_class(name: &[u8]) -> Option<ByteSet> {
    let has: fn(&u8) -> bool = match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => is_space,
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    };
    Some(ByteSet::of(has))
}
