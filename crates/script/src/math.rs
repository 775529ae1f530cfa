//! `math.random` and `math.randomseed`, with the numbers of Redis.

use mlua::{MultiValue, Value};

use crate::host::with_host;
use crate::natives::{Natives, number, one};
use crate::random::Random;
use crate::refusal::Refusal;

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    natives.add("randomseed", |_, state, args| {
        let seed =
            number(args.first()).ok_or_else(|| Refusal::argument(1, "randomseed", "number expected, got no value"))?;
        state.random.set(Some(Random::new(seed as i64 as i32)));
        Ok(MultiValue::new())
    })?;
    natives.add("random", |_, state, args| {
        let mut random =
            state.random.get().unwrap_or_else(|| Random::of_host(with_host(|host| host.random_seed()).unwrap_or(0)));
        let drawn = random.draw();
        state.random.set(Some(random));
        let bound = |at: usize| {
            let bound = number(args.get(at)).ok_or_else(|| Refusal::argument(at + 1, "random", "number expected"))?;
            Ok::<_, Refusal>(bound.trunc())
        };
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
