//! Tests of expressions. Compatibility with Redis is covered further by the recorded replies in `tests/ecosystem/oracle`.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::budget::Budget;
use crate::documents::{Content, Document};
use crate::error::Error;
use crate::schema::Schema;

struct Unlimited;

impl Budget for Unlimited {
    fn spend(&self, _: usize) -> Result<(), Error> {
        Ok(())
    }

    fn hold(&self, _: usize) -> Result<(), Error> {
        Ok(())
    }

    fn release(&self, _: usize) {}
}

/// Evaluates an expression, and formats its result or error. `@gone` has no value, and every other property is 5.
fn result(text: &str) -> String {
    let value = Expression::parse(text.as_bytes()).and_then(|expression| {
        expression.evaluate(&|at| (expression.properties[at] != "gone").then_some(ValueRef::Number(5.0)), &Unlimited)
    });
    match value {
        Ok(Value::Null) => "null".into(),
        Ok(value) => String::from_utf8_lossy(&value.to_text()).into(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_power_binds_tighter_than_a_product_and_looser_than_a_sign() {
    assert_eq!(["2*3^2", "2^3^2", "-2^2", "2^-1"].map(result), ["18", "512", "4", "0.5"]);
}

#[test]
fn logic_has_the_precedence_of_redis() {
    assert_eq!(["1 || 0 && 0", "!1 == 2", "!0 && 0"].map(result), ["0", "1", "0"]);
}

#[test]
fn signs_and_numbers_are_read_as_usual() {
    assert_eq!(["@n-1", "-@n", ".5", "1e+3", "inf", r"@a\-b-1"].map(result), ["4", "-5", "0.5", "1000", "inf", "4"]);
}

#[test]
fn stray_characters_are_refused() {
    for text in ["1 #", "$n", "'open", "1 = 1", ".", "@", "abs(1,)", ""] {
        assert!(result(text).starts_with("Syntax error at offset"), "{text}");
    }
}

#[test]
fn only_needed_operands_are_evaluated() {
    assert_eq!(["1 || @gone", "0 && @gone", "case(exists(@gone), @gone, 'no')"].map(result), ["1", "0", "no"]);
    assert!(result("1 && @gone").starts_with("gone: has no value"));
}

#[test]
fn extreme_arguments_have_results() {
    assert_eq!(["5 % 0.5", "1 / 0", "geodistance(inf, 0, 0, 0)"].map(result), ["nan"; 3]);
    assert_eq!(["year(inf)", "day(0/0)", "timefmt(-inf)", "parsetime('x')"].map(result), ["null"; 4]);
    assert_eq!(["substr('abc', -inf, inf)", "substr('abc', 1, inf)"].map(result), ["", "bc"]);
}

#[test]
fn times_are_parsed_as_by_strptime() {
    let parsed = |text, format| result(&format!("timefmt(parsetime('{text}', '{format}'))"));
    for (text, format) in [
        ("2024-01-05T13:04:09Z", "%FT%T%z"),
        ("2024-01-05T13:04:09+01:00", "%FT%T%z"),
        ("2024-01-05 -08 13:04:09", "%F%z %X"),
        ("2024-01-05T13:04:09.25+01:00", "%FT%T%.f%:z"),
        ("Friday, 5 JANUARY 13:04:09 CET 2024", "%a, %d %b %T %Z %Y"),
        ("Fri Jan  5 13:04:09 2024", "%c"),
        ("1/5/24 1:04:09 pm and more", "%x %r"),
        ("20 24 jan 5% 130409", "%C %Ey %B %-d%% %H%M%S"),
        ("2024 00 5 13:04:09", "%Y %U %w %T"),
        ("2024 01 Fri 13:04:09", "%Y %W %A %T"),
        ("2024-W01-5 13:04:09", "%G-W%V-%u %T"),
        ("1704459849", "%s"),
    ] {
        assert_eq!(parsed(text, format), "2024-01-05T13:04:09Z", "{format}");
    }
    assert_eq!(parsed("2023-02-30 23:59:60", "%F %T"), "2023-03-03T00:00:00Z");
    for (text, format) in
        [("+1", "%z"), ("+01:60", "%z"), ("13", "%m"), ("Ja", "%b"), ("", "%d"), ("1", "%"), ("1", "%J")]
    {
        assert_eq!(parsed(text, format), "null", "{format}");
    }
}

#[test]
fn depth_and_length_are_limited() {
    for (open, close) in [("(", ")"), ("abs(", ")"), ("!", ""), ("-", ""), ("1^", "")] {
        let nested = |depth| result(&format!("{}1{}", open.repeat(depth), close.repeat(depth)));
        assert_eq!(nested(EXPRESSION_DEPTH_MAX), "1");
        assert!(nested(EXPRESSION_DEPTH_MAX + 1).contains("limited to a depth"));
    }
    let sum = "+1".repeat(EXPRESSION_BYTES_MAX / 2);
    assert_eq!(result(&sum), (EXPRESSION_BYTES_MAX / 2).to_string());
    assert!(result(&(sum + " ")).contains("limited to"));
    let formatted = |len| result(&format!("timefmt(0, '{}')", "x".repeat(len)));
    assert_eq!(formatted(time::TIME_FORMAT_BYTES_MAX).len(), time::TIME_FORMAT_BYTES_MAX);
    assert!(formatted(time::TIME_FORMAT_BYTES_MAX + 1).contains("limited to"));
}

#[test]
fn a_filter_rejects_a_document_for_which_it_fails() {
    let document = Document {
        key: b"user:1",
        version: 1,
        exceeds_limits: false,
        text_length: None,
        content: Content::Hash(&[("age".into(), "20".into())]),
    };
    let accepts = |text: &str| Filter::parse(text.as_bytes())?.accepts(&Schema::default(), document, &Unlimited);
    assert_eq!(accepts("@age > 9 && startswith(@__key, 'user')"), Ok(true));
    assert_eq!(accepts("@height > 9"), Ok(false));
}

/// Generates sums and products with minimal parentheses, each with its expected value.
fn arithmetic() -> impl Strategy<Value = (String, f64)> {
    (-9..9).prop_map(|number: i32| (number.to_string(), f64::from(number))).prop_recursive(4, 32, 3, |inner| {
        (inner.clone(), inner.clone(), inner)
            .prop_map(|((a, x), (b, y), (c, z))| (format!("{a}-({b})*({c})"), x - y * z))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arithmetic_agrees_with_rust((text, value) in arithmetic()) {
        prop_assert_eq!(result(&text), crate::numbers::format_number(value));
    }

    #[test]
    fn a_formatted_time_parses_back(seconds in -2_000_000_000..200_000_000_000_i64) {
        prop_assert_eq!(result(&format!("parsetime(timefmt({seconds}))")), seconds.to_string());
    }

    #[test]
    fn no_text_panics(text in r#"([-+*/%^!<=(),.'"\\ 019eé]|@n|&&|NULL|split\(|format\(|substr\(){0,12}"#) {
        result(&text);
    }

    #[test]
    fn no_format_of_times_panics(format in "(%[-_0^#:.]?[0-9]{0,3}[a-zA-Z%é]?){1,3}", seconds in -4e11..3e11) {
        result(&format!("parsetime(timefmt({seconds}, '{format}'), '{format}')"));
    }
}
