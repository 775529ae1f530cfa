//! The random numbers of scripts: after `math.randomseed`, the same sequence as in Redis.

/// The 48-bit generator of `lrand48`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Random {
    state: u64,
}

/// The exclusive upper bound of the numbers.
const MAX: u32 = 0x7fff_ffff;

impl Random {
    /// Seeds the generator like `srand48`.
    pub(crate) fn new(seed: i32) -> Random {
        Random { state: u64::from(seed.cast_unsigned()) << 16 | 0x330e }
    }

    /// Seeds all 48 bits, for a script that gives no seed.
    pub(crate) fn of_host(seed: u64) -> Random {
        Random { state: Random::new(0).state ^ seed }
    }

    /// The next number in the range from 0 up to 1 (exclusive).
    pub(crate) fn draw(&mut self) -> f64 {
        self.state = self.state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
        f64::from((self.state >> 17) as u32 % MAX) / f64::from(MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::Random;

    #[test]
    fn goes_on_as_in_redis() {
        let mut random = Random::new(7);
        let drawn: Vec<String> = (0..2).map(|_| format!("{:.14}", random.draw())).collect();
        assert_eq!(drawn, ["0.26644419658298", "0.68203523041775"]);
    }
}
