//! Tests of filters that need no server. The differential tests compare many more with Redis.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{BYTES_MAX, Filter};

const ATTRIBUTES: &str = r#"{"o":{"a":"}"},"a":3,"s":"x\ny","t":true,"n":null,"l":[[7],"2",null],"a":4}"#;

/// None for an invalid expression.
fn verdict(text: &str, attributes: &str) -> Option<bool> {
    Some(Filter::parse(text.as_bytes()).ok()?.matches(attributes.as_bytes()))
}

#[test]
fn the_oddities_of_redis_are_kept() {
    for text in
        [".a == 3", "2 in .l", "'\n' in .s", ".n == null", "2**3**2 == 512", "1 2 +", "'0x10' == 16", "'a' == 0"]
    {
        assert_eq!(verdict(text, ATTRIBUTES), Some(true), "{text}");
    }
    for text in ["1 or .missing", "1 or .o", "7 in .l", ".n == 0", "'a' < 'b'", ".a-1", r"'\n' in .s"] {
        assert_eq!(verdict(text, ATTRIBUTES), Some(false), "{text}");
    }
    for text in ["", ".t == true", "not not 1", "(.n == null)", "1e-2", "-.a", ".o.a", "(1", "1)", "[[1]]"] {
        assert_eq!(verdict(text, ATTRIBUTES), None, "{text}");
    }
}

#[test]
fn any_depth_within_the_limit_is_evaluated() {
    let depth = BYTES_MAX / 4 - 1;
    let text = format!("{}  .a{}", "1+(".repeat(depth), ")".repeat(depth));
    let attributes = format!(r#"{{"a":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    assert_eq!(verdict(&text, &attributes), Some(true));
    assert_eq!(verdict(&(text + " "), &attributes), None);
}

/// An expression with no more parentheses than it needs.
#[derive(Clone, Debug)]
struct Tree {
    text: String,
    value: i64,
    precedence: u8,
}

fn trees() -> impl Strategy<Value = Tree> {
    let leaves = (-3..4_i64).prop_map(|value| {
        let text = if value == 3 { ".a".to_owned() } else { value.to_string() };
        Tree { text, value, precedence: u8::MAX }
    });
    leaves.prop_recursive(4, 16, 2, |inner| {
        (inner.clone(), 0..7, inner).prop_map(|(left, choice, right)| {
            let (operator, precedence, value) = match choice {
                0 => ("or", 0, (left.value != 0 || right.value != 0).into()),
                1 => ("&&", 1, (left.value != 0 && right.value != 0).into()),
                2 => ("!=", 2, (left.value != right.value).into()),
                3 => ("<=", 2, (left.value <= right.value).into()),
                4 => ("+", 3, left.value + right.value),
                5 => ("-", 3, left.value - right.value),
                _ => ("*", 4, left.value * right.value),
            };
            let shown =
                |tree: Tree, least| if tree.precedence < least { format!("({})", tree.text) } else { tree.text };
            let text = format!("{} {operator} {}", shown(left, precedence), shown(right, precedence + 1));
            Tree { text, value, precedence }
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(1_000) })]

    #[test]
    fn an_expression_has_the_value_of_its_tree(tree in trees()) {
        prop_assert_eq!(verdict(&format!("({}) == {}", tree.text, tree.value), ATTRIBUTES), Some(true));
        prop_assert_eq!(verdict(&tree.text, ATTRIBUTES), Some(tree.value != 0));
    }
}
