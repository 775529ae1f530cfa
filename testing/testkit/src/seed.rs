//! The seed of random tests. `make test` must give the same result every time, so random tests make the same choices in
//! every run, unless told otherwise.

/// The seed: `DSTORE_SEED=n` sets it, `DSTORE_SEED=fresh` draws a new one; the default is 1. It is printed, so that the
/// output of a failing test contains it.
///
/// # Panics
///
/// If the variable is neither a number nor `fresh`.
#[allow(clippy::print_stderr)] // belongs to the output of a test
pub fn seed() -> u64 {
    let seed = match std::env::var("DSTORE_SEED").as_deref() {
        Err(_) => 1,
        Ok("fresh") => {
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            u64::from(now.expect("the clock is past 1970").subsec_nanos())
        }
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("DSTORE_SEED={text} is neither a number nor `fresh`")),
    };
    eprintln!("seed {seed} (repeat with DSTORE_SEED={seed})");
    seed
}

/// The number in the environment variable `name`, which makes a test longer; `default` without it.
///
/// # Panics
///
/// If the variable is not a number.
pub fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}
