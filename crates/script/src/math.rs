//! `math.random` and `math.randomseed`, with the numbers of Redis.

use mlua::{MultiValue, Value};

use crate::host::with_host;
use crate::natives::{Natives, float, integer, one};
use crate::random::Random;
use crate::refusal::Refusal;

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    natives.add("randomseed", |lua, state, args| {
        state.random.set(Some(Random::new(integer(lua, args, 1, "randomseed")? as i32)));
        Ok(MultiValue::new())
    })?;
    natives.add("random", |lua, state, args| {
        let mut random =
            state.random.get().unwrap_or_else(|| Random::of_host(with_host(|host| host.random_seed()).unwrap_or(0)));
        let drawn = random.draw();
        state.random.set(Some(random));
        // Redis cuts the bounds to 32 bits.
        let bound = |at: usize| float(lua, args.get(at), at + 1, "random").map(f64::trunc);
        let (low, high) = match args.len() {
            0 => return Ok(one(Value::Number(drawn))),
            1 => (1.0, bound(0)?),
            2 => (bound(0)?, bound(1)?),
            _ => return Err("wrong number of arguments".into()),
        };
        if low > high {
            return Err(Refusal::argument(args.len(), "random", "interval is empty"));
        }
        Ok(one(Value::Number((drawn * (high - low + 1.0)).floor() + low)))
    })
}
