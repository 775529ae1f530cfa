//! Parses and formats numbers in the same way as Redis's search commands.

/// The maximum length of a number's text, which bounds parsing time. No double needs more digits.
const NUMBER_TEXT_BYTES_MAX: usize = 1100;

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    if text.len() > NUMBER_TEXT_BYTES_MAX {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    parse(text)
}

/// Parses an integer that may be written as a float, such as `500.0` or `1e3`.
pub(crate) fn parse_whole_number(text: &[u8]) -> Option<i64> {
    parse_integer(text).or_else(|| to_exact_integer(parse_float(text)?))
}

fn to_exact_integer(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number)).then_some(number as i64)
}

/// Parses a decimal number or an infinity. Returns `None` for NaN and on overflow.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    parse::<f64>(text)
        .filter(|number| number.is_finite() || number.is_infinite() && !text.iter().any(u8::is_ascii_digit))
}

/// Formats a number with `digits` significant digits, like C's `%g`.
pub(crate) fn format_significant(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    fn trim_fraction_zeros(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..digits as i32).contains(&exponent) {
        trim_fraction_zeros(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)).to_owned()
    } else {
        format!("{}e{exponent:+03}", trim_fraction_zeros(mantissa))
    }
}

/// Formats a number for a reply: an integer in full, and any other with 12 significant digits.
pub(crate) fn format_number(number: f64) -> String {
    to_exact_integer(number).map_or_else(|| format_significant(number, 12), |integer| integer.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_by_c() {
        let numbers = [-0.0, 1e15, 1e30, 0.0001, 0.00001, 1.0 / 3.0, 999_999_999_999.9, f64::NEG_INFINITY, f64::NAN];
        let texts = ["0", "1000000000000000", "1e+30", "0.0001", "1e-05", "0.333333333333", "1e+12", "-inf", "nan"];
        assert_eq!(numbers.map(format_number), texts);
    }

    #[test]
    fn an_infinity_is_valid_only_by_name() {
        assert_eq!(parse_float(b"+INF"), Some(f64::INFINITY));
        assert_eq!(["1e999", "nan", " 1", ""].map(|text| parse_float(text.as_bytes())), [None; 4]);
    }
}
