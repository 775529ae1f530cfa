//! Formats a time in UTC like the GNU C library's `strftime` in the POSIX locale.
//!
//! Jiff formats the plain directives. It lacks the modifiers `E` and `O`, and treats flags and widths differently, so they are applied here.

use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};

use super::time::TIME_FORMAT_BYTES_MAX;

const NUMBER_CONVERSIONS: &[u8] = b"CdegGHIjklmMsSuUVwWyYz";
const TEXT_CONVERSIONS: &[u8] = b"aAbBcDFhnpPrRtTxXZ%";

/// `None` if Jiff refuses the format, or if a width would extend the text beyond [`TIME_FORMAT_BYTES_MAX`].
pub(super) fn format_time(time: &BrokenDownTime, format: &[u8]) -> Option<String> {
    let config = Config::new().custom(PosixCustom::new()).lenient(true);
    let plain = |format: &[u8]| time.to_string_with_config(&config, format).ok();
    let (mut text, mut written, mut at) = (String::new(), 0, 0);
    while at < format.len() {
        let Some(directive) = Directive::parse(&format[at..]) else {
            at += 1;
            continue;
        };
        let end = at + directive.source.len();
        if directive.source.len() > 2 || directive.conversion == b'Z' {
            text += &plain(&format[written..at])?;
            if directive.width > 0 && directive.width > TIME_FORMAT_BYTES_MAX.saturating_sub(text.len()) {
                return None;
            }
            text += &directive.apply(plain(&[b'%', directive.conversion])?);
            written = end;
        }
        at = end;
    }
    Some(text + &plain(&format[written..])?)
}

/// `%`, flags, a width, a modifier and a conversion.
struct Directive<'a> {
    source: &'a [u8],
    flags: &'a [u8],
    width: usize,
    modifier: Option<u8>,
    conversion: u8,
}

impl<'a> Directive<'a> {
    /// Parses the start of `format`, if it is a directive with a conversion of C.
    fn parse(format: &'a [u8]) -> Option<Directive<'a>> {
        let rest = format.strip_prefix(b"%")?;
        let (flags, rest) = rest.split_at(rest.iter().take_while(|byte| b"_-0^#".contains(byte)).count());
        let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let (modifier, conversion, rest) = match rest {
            [modifier @ (b'E' | b'O'), conversion, rest @ ..] => (Some(*modifier), *conversion, rest),
            [conversion, rest @ ..] => (None, *conversion, rest),
            [] => return None,
        };
        let width = digits
            .iter()
            .fold(0, |width: usize, digit| width.saturating_mul(10).saturating_add(usize::from(digit - b'0')));
        let directive = Directive { source: &format[..format.len() - rest.len()], flags, width, modifier, conversion };
        (NUMBER_CONVERSIONS.contains(&conversion) || TEXT_CONVERSIONS.contains(&conversion)).then_some(directive)
    }

    /// Applies the flags and the width to the text of the plain conversion.
    fn apply(&self, plain: String) -> String {
        // A modifier changes nothing in this locale, but a directive with a misplaced one stays as it is.
        let is_valid = match self.modifier {
            Some(b'E') => b"cCnpPrRstTuxXyYzZ%".contains(&self.conversion),
            Some(_) => !b"aAcDFxXY".contains(&self.conversion),
            None => true,
        };
        match self.conversion {
            _ if !is_valid => self.pad_text(&String::from_utf8_lossy(self.source)),
            b'Z' => self.pad_text(&self.change_case("GMT".to_owned())),
            b'z' => format!("+{}", self.pad_number("0000")),
            number if NUMBER_CONVERSIONS.contains(&number) && !plain.starts_with('-') => self.pad_number(&plain),
            _ => self.pad_text(&self.change_case(plain)),
        }
    }

    fn change_case(&self, text: String) -> String {
        match (self.conversion, self.flags.contains(&b'#')) {
            (b'P', _) | (b'p' | b'Z', true) => text.to_ascii_lowercase(),
            (b'a' | b'A' | b'b' | b'B' | b'h', true) => text.to_ascii_uppercase(),
            _ if self.flags.contains(&b'^') => text.to_ascii_uppercase(),
            _ => text,
        }
    }

    /// The last flag that chooses the padding.
    fn padding_flag(&self) -> Option<u8> {
        self.flags.iter().copied().rfind(|flag| b"_-0".contains(flag))
    }

    fn pad_text(&self, text: &str) -> String {
        pad(text, if self.padding_flag() == Some(b'0') { "0" } else { " " }, self.width)
    }

    /// `plain` has the default padding, and so the minimum width.
    fn pad_number(&self, plain: &str) -> String {
        let digits = Some(plain.trim_start_matches([' ', '0'])).filter(|digits| !digits.is_empty()).unwrap_or("0");
        let default = if b"ekls".contains(&self.conversion) { b'_' } else { b'0' };
        match self.padding_flag().unwrap_or(default) {
            b'-' => pad(digits, " ", self.width),
            b'_' => pad(digits, " ", self.width.max(plain.len())),
            _ => pad(digits, "0", self.width.max(plain.len())),
        }
    }
}

fn pad(text: &str, filler: &str, width: usize) -> String {
    filler.repeat(width.saturating_sub(text.len())) + text
}
