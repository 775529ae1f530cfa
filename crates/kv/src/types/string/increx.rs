//! INCREX: adds to a number within bounds, and sets its expiry.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;

use crate::eval::arguments::OptionValues;
use crate::eval::deadline::TimeForm;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::extended::Extended;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::string::options::{TtlOption, deadline_ms};

/// The arithmetic of BYINT or BYFLOAT. Results may lie outside of what a key can hold.
trait Number: Copy {
    const ZERO: Self;
    /// The least and the greatest that a key can hold.
    const LIMITS: [Self; 2];
    const EVENT: &'static str;
    /// The error for a change outside of the limits.
    const OVERFLOW: &'static str;

    /// `name` stands in the error.
    fn read(text: &[u8], name: &str) -> Result<Self, Stop>;
    fn plus(self, other: Self) -> Self;
    fn minus(self, other: Self) -> Self;
    fn is_less(self, other: Self) -> bool;
    /// The stored text and the reply; none outside of the limits.
    fn written(self) -> Option<(Bytes, Reply)>;
}

impl Number for i128 {
    const ZERO: i128 = 0;
    const LIMITS: [i128; 2] = [i64::MIN as i128, i64::MAX as i128];
    const EVENT: &'static str = "incrby";
    const OVERFLOW: &'static str = "ERR applied increment would overflow";

    fn read(text: &[u8], name: &str) -> Result<i128, Stop> {
        let invalid = || Stop::Reply(Reply::error(format!("ERR {name} is not an integer or out of range")));
        parse_i64(text).map(i128::from).ok_or_else(invalid)
    }

    fn plus(self, other: i128) -> i128 {
        self + other
    }

    fn minus(self, other: i128) -> i128 {
        self - other
    }

    fn is_less(self, other: i128) -> bool {
        self < other
    }

    fn written(self) -> Option<(Bytes, Reply)> {
        Some((self.to_string().into(), Reply::Integer(self.try_into().ok()?)))
    }
}

impl Number for Extended {
    const ZERO: Extended = Extended::ZERO;
    const LIMITS: [Extended; 2] = [Extended::MAX.negated(), Extended::MAX];
    const EVENT: &'static str = "incrbyfloat";
    const OVERFLOW: &'static str = "ERR applied increment would be Infinity";

    fn read(text: &[u8], name: &str) -> Result<Extended, Stop> {
        Extended::parse(text).ok_or_else(|| Stop::Reply(Reply::error(format!("ERR {name} is not a valid float"))))
    }

    fn plus(self, other: Extended) -> Extended {
        self.sum(other).expect("the old value is finite")
    }

    fn minus(self, other: Extended) -> Extended {
        self.plus(other.negated())
    }

    fn is_less(self, other: Extended) -> bool {
        self.is_below(other)
    }

    fn written(self) -> Option<(Bytes, Reply)> {
        let text = Bytes::from(self.to_decimal()?);
        Some((text.clone(), Reply::Decimal(text)))
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i128),
    Float(Extended),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a Bytes>,
    upper: Option<&'a Bytes>,
    saturates: bool,
    ttl: TtlOption<'a>,
    /// ENX: an existing expiry stays.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(args: &'a [Bytes]) -> Result<Options<'a>, Stop> {
        let (mut options, mut rest) = (Options::default(), ArgumentReader::new(args));
        while let Some(option) = rest.next() {
            let mut value = || rest.value();
            let (lacks_increment, lacks_ttl) = (options.increment.is_none(), options.ttl == TtlOption::Unsaid);
            match (option.to_ascii_uppercase().as_slice(), TimeForm::named(option)) {
                (b"BYINT", _) if lacks_increment => {
                    options.increment = Some(Increment::Integer(i128::read(value()?, "Increment")?));
                }
                (b"BYFLOAT", _) if lacks_increment => match Extended::read(value()?, "Increment")? {
                    float if float.is_finite() => options.increment = Some(Increment::Float(float)),
                    _ => return Err(Stop::error("ERR BYFLOAT increment cannot be Infinity")),
                },
                (b"LBOUND", _) if options.lower.is_none() => options.lower = Some(value()?),
                (b"UBOUND", _) if options.upper.is_none() => options.upper = Some(value()?),
                (b"SATURATE", _) if !options.saturates => options.saturates = true,
                (b"ENX", _) if !options.keeps_expiry && options.ttl != TtlOption::Persist => {
                    options.keeps_expiry = true
                }
                (b"PERSIST", _) if lacks_ttl && !options.keeps_expiry => options.ttl = TtlOption::Persist,
                (_, Some(form)) if lacks_ttl => options.ttl = TtlOption::Expire(form, value()?),
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        Ok(options)
    }

    fn bounds<N: Number>(&self) -> Result<[N; 2], Stop> {
        let lower = self.lower.map_or(Ok(N::LIMITS[0]), |text| N::read(text, "LBOUND"))?;
        let upper = self.upper.map_or(Ok(N::LIMITS[1]), |text| N::read(text, "UBOUND"))?;
        if upper.is_less(lower) {
            return Err(Stop::error("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok([lower, upper])
    }
}

/// `INCREX key [BYINT n | BYFLOAT x] [LBOUND x] [UBOUND x] [SATURATE] [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]`: replies with the
/// value, and by how much it has changed.
pub(crate) fn increx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = Options::parse(&command.args[2..])?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(increment) => add(evaluation, command, &options, increment),
        Increment::Float(increment) => add(evaluation, command, &options, increment),
    }
}

fn add<N: Number>(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    options: &Options<'_>,
    increment: N,
) -> Result<Reply, Stop> {
    let [lower, upper] = options.bounds::<N>()?;
    let given_ms = match options.ttl {
        TtlOption::Expire(form, time) => Some(deadline_ms(evaluation, command.spec, form, time)?),
        _ if options.keeps_expiry => return Err(Stop::error("ERR ENX flag requires an expiration")),
        _ => None,
    };
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let old = match slot.live() {
        // One more character than any number has is enough to refuse a long value.
        Some(record) => N::read(&record.part(evaluation.view, 0..record.len().min(Extended::CHARS_MAX + 1))?, "value")?,
        None => N::ZERO,
    };
    let (_, old_reply) = old.written().ok_or_else(|| Stop::error("ERR value cannot be Infinity"))?;
    let written = |number: N| number.written().ok_or_else(|| Stop::error(N::OVERFLOW));
    let sum = old.plus(increment);
    let passed = if sum.is_less(lower) { Some(lower) } else { upper.is_less(sum).then_some(upper) };
    if passed.is_some() && !options.saturates {
        return Ok(Reply::Array(vec![old_reply, written(N::ZERO)?.1]));
    }
    let new = passed.unwrap_or(sum);
    let ((text, new_reply), (_, change)) = (written(new)?, written(new.minus(old))?);
    let (expires_at_ms, event) = match (options.ttl, slot.expires_at_ms()) {
        (TtlOption::Persist, Some(_)) => (None, Some("persist")),
        (TtlOption::Expire(..), before_ms) if before_ms.is_none() || !options.keeps_expiry => {
            (given_ms, Some("expire"))
        }
        (_, before_ms) => (before_ms, None),
    };
    if expires_at_ms.is_some_and(|deadline_ms| deadline_ms <= evaluation.time_ms()) {
        evaluation.remove(&slot);
    } else {
        evaluation.put_unbounded(&slot, &text, expires_at_ms)?;
        evaluation.tell(&slot, b'$', N::EVENT, []);
        event.into_iter().for_each(|event| evaluation.tell(&slot, b'g', event, []));
    }
    Ok(Reply::Array(vec![new_reply, change]))
}
