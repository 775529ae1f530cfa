//! The commands `BF.*`.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::{BloomHeader, BloomSubFilter, FilterHeader};
use dstore_resp::{CommandId, ProtocolVersion, Reply};
use dstore_storage::layout::head::Kind;

use super::whole::WholeFilter;
use super::{Added, BloomFilter, NOT_FOUND, Parameters};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::settings::tuning::{FILTER_CAPACITIES, FILTER_EXPANSIONS};
use crate::eval::stop::Stop;
use crate::types::sketch::chunks::{self, Misfit};
use crate::types::sketch::{self, Opened, StoredSketch, arity_error, count, double, integer, one_or_all, within};

/// The records of so many items are loaded together, and stay in the processor's cache until they are read.
const PRELOADED_ITEMS: usize = 32;

const BAD_DATA: &str = "ERR received bad data";

fn check_error_rate(rate: f64, error: &'static str) -> Result<f64, Stop> {
    if rate > 0.0 && rate < 1.0 { Ok(rate) } else { Err(Stop::error(error)) }
}

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`. As in Redis, unknown words are ignored.
pub(super) fn reserve(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = &command.args[4..];
    if options.len() > 3 {
        return Err(arity_error(command));
    }
    let mut parameters = Parameters::default_of(evaluation);
    let error_rate = double(&command.args[2], "ERR bad error rate")?;
    parameters.error_rate = check_error_rate(error_rate, "ERR error rate must be in the range (0.000000, 1.000000)")?;
    let capacity = integer(&command.args[3], "ERR bad capacity")?;
    parameters.capacity = within(capacity, FILTER_CAPACITIES, "ERR capacity must be in the range [1, 1073741824]")?;
    let position = |word: &str| options.iter().position(|option| option.eq_ignore_ascii_case(word.as_bytes()));
    parameters.is_scaling = position("NONSCALING").is_none();
    if let Some(at) = position("EXPANSION") {
        let expansion =
            integer(options.get(at + 1).ok_or_else(|| Stop::error("ERR no expansion"))?, "ERR bad expansion")?;
        if expansion != 0 && !parameters.is_scaling {
            return Err(Stop::error("Nonscaling filters cannot expand"));
        }
        parameters.expansion =
            within(expansion, FILTER_EXPANSIONS, "ERR expansion must be in the range [0, 32768]")? as u32;
    }
    let Opened::Missing(slot) = StoredSketch::open(evaluation, Kind::BloomFilter, &command.args[1])? else {
        return Err(Stop::error("ERR item exists"));
    };
    BloomFilter::new(evaluation, slot, parameters.header()?)?.store(evaluation)?;
    Ok(Reply::OK)
}

/// `BF.ADD key item` and `BF.MADD key item...`
pub(super) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let parameters = Parameters::default_of(evaluation);
    let replies = add_items(evaluation, &command.args[1], Some(parameters), &command.args[2..])?;
    Ok(one_or_all(replies, command.spec.id == CommandId::BfAdd))
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item...`
pub(super) fn insert(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut parameters, mut may_create) = (Parameters::default_of(evaluation), true);
    let mut args = ArgumentReader::new(&command.args[2..]);
    let next = |args: &mut ArgumentReader<'_>| args.next().cloned().ok_or_else(|| arity_error(command));
    loop {
        match next(&mut args)?.to_ascii_uppercase().as_slice() {
            b"ITEMS" if args.has_more() => break,
            b"ITEMS" => return Err(arity_error(command)),
            b"NOCREATE" => may_create = false,
            b"NONSCALING" => parameters.is_scaling = false,
            b"CAPACITY" => {
                let capacity = integer(&next(&mut args)?, "Bad capacity")?;
                parameters.capacity = within(capacity, FILTER_CAPACITIES, "Bad capacity")?;
            }
            b"ERROR" => {
                let error_rate = double(&next(&mut args)?, "Bad error rate")?;
                parameters.error_rate = check_error_rate(error_rate, "Bad error rate")?;
            }
            b"EXPANSION" => {
                let expansion = integer(&next(&mut args)?, "Bad expansion")?;
                parameters.expansion = within(expansion, FILTER_EXPANSIONS, "Bad expansion")? as u32;
            }
            _ => return Err(Stop::error("Unknown argument received")),
        }
    }
    add_items(evaluation, &command.args[1], may_create.then_some(parameters), args.rest()).map(Reply::Array)
}

/// Adds items until one is refused, and returns a reply for each up to that one. With `parameters`, a missing filter is created.
fn add_items(
    evaluation: &mut Evaluation<'_>,
    key: &[u8],
    parameters: Option<Parameters>,
    items: &[Bytes],
) -> Result<Vec<Reply>, Stop> {
    let mut filter = match (StoredSketch::open(evaluation, Kind::BloomFilter, key)?, parameters) {
        (Opened::Found(sketch), _) => BloomFilter::decode(sketch)?,
        (Opened::Missing(slot), Some(parameters)) => BloomFilter::new(evaluation, slot, parameters.header()?)?,
        (Opened::Missing(_), None) => return Err(Stop::error(NOT_FOUND)),
    };
    let mut replies = Vec::with_capacity(items.len());
    let items = match WholeFilter::load(&filter, items.len())? {
        Some(whole) => whole.add(&mut filter, items, |is_new| replies.push(Reply::Boolean(is_new)))?,
        None => items,
    };
    'items: for items in items.chunks(PRELOADED_ITEMS) {
        for hashes in filter.hash_added(items)? {
            match filter.add(hashes)? {
                Added::New => replies.push(Reply::Boolean(true)),
                Added::Present => replies.push(Reply::Boolean(false)),
                Added::Refused(error) => {
                    replies.push(errors::constant(error));
                    break 'items;
                }
            }
        }
    }
    filter.store(evaluation)?;
    Ok(replies)
}

/// `BF.EXISTS key item` and `BF.MEXISTS key item...`
pub(super) fn exists(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let filter =
        StoredSketch::find(evaluation, Kind::BloomFilter, &command.args[1])?.map(BloomFilter::decode).transpose()?;
    if let Some(filter) = &filter
        && let Some(whole) = WholeFilter::load(filter, command.args.len() - 2)?
    {
        let has = |item: &Bytes| Ok(Reply::Boolean(whole.has(filter, WholeFilter::hash(filter, item)?)));
        return command.args[2..].iter().map(has).collect::<Result<_, _>>().map(Reply::Array);
    }
    let mut replies = Vec::with_capacity(command.args.len() - 2);
    for items in command.args[2..].chunks(sketch::BATCH_PAGES_MAX) {
        match &filter {
            Some(filter) => replies.extend(filter.has_each(items)?.into_iter().map(Reply::Boolean)),
            None => replies.extend(items.iter().map(|_| Reply::Boolean(false))),
        }
    }
    Ok(one_or_all(replies, command.spec.id == CommandId::BfExists))
}

/// `BF.CARD key`
pub(super) fn card(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(match StoredSketch::open(evaluation, Kind::BloomFilter, &command.args[1])? {
        Opened::Found(sketch) => count(BloomFilter::decode(sketch)?.header.items),
        Opened::Missing(_) => Reply::Integer(0),
    })
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args.len() > 3 {
        return Err(arity_error(command));
    }
    let BloomFilter { sketch, header } = BloomFilter::existing(evaluation, &command.args[1])?;
    let sub_filters = header.sub_filters.len() as u64;
    let capacity = header.sub_filters.iter().fold(0_u64, |sum, sub_filter| sum.saturating_add(sub_filter.capacity));
    let fields = [
        ("CAPACITY", "Capacity", count(capacity)),
        // What the filter takes in Redis's memory.
        ("SIZE", "Size", count(32 + 64 * sub_filters + sketch.array.len())),
        ("FILTERS", "Number of filters", count(sub_filters)),
        ("ITEMS", "Number of items inserted", count(header.items)),
        ("EXPANSION", "Expansion rate", if header.is_scaling() { count(header.expansion) } else { Reply::Null }),
    ];
    let Some(wanted) = command.args.get(2) else {
        return Ok(sketch::info(fields.map(|(_, name, value)| (name, value))));
    };
    let field = fields.into_iter().find(|(word, ..)| wanted.eq_ignore_ascii_case(word.as_bytes()));
    let (_, name, value) = field.ok_or_else(|| Stop::error("Invalid information value"))?;
    Ok(match evaluation.context.meter.protocol() {
        ProtocolVersion::Resp2 => Reply::Array(vec![value]),
        ProtocolVersion::Resp3 => sketch::info([(name, value)]),
    })
}

/// `BF.DEBUG key`
pub(super) fn debug(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let header = BloomFilter::existing(evaluation, &command.args[1])?.header;
    let line = |&BloomSubFilter { bytes, bits, hashes, capacity, items, error_rate, .. }| {
        let ratio = six_digits(error_rate);
        format!("bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} size:{items} ratio:{ratio}")
    };
    let lines = [format!("size:{}", header.items)].into_iter().chain(header.sub_filters.iter().map(line));
    Ok(Reply::Array(lines.map(|line| Reply::Bulk(line.into())).collect()))
}

/// A number between 0 and 1, as C's `%g` prints it.
fn six_digits(number: f64) -> String {
    let rounded: f64 = format!("{number:.5e}").parse().unwrap_or(number);
    match format!("{rounded:e}").split_once("e-") {
        Some((digits, exponent)) if rounded < 1e-4 => format!("{digits}e-{exponent:0>2}"),
        _ => rounded.to_string(),
    }
}

/// `BF.SCANDUMP key iterator`
pub(super) fn scan_dump(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let BloomFilter { sketch, header } = BloomFilter::existing(evaluation, &command.args[1])?;
    let iterator = integer(&command.args[2], "Second argument must be numeric")?;
    chunks::scan(&FilterHeader::Bloom(header), &sketch.array, iterator, Reply::Bulk(Bytes::new()))
}

/// `BF.LOADCHUNK key iterator data`
pub(super) fn load_chunk(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (iterator, chunk) = (integer(&command.args[2], "ERR Second argument must be numeric")?, &command.args[3]);
    let filter = match StoredSketch::open(evaluation, Kind::BloomFilter, &command.args[1])? {
        Opened::Missing(slot) if iterator == FilterHeader::ITERATOR => {
            BloomFilter::new(evaluation, slot, BloomHeader::decode(chunk).ok_or_else(|| Stop::error(BAD_DATA))?)?
        }
        Opened::Missing(_) => return Err(Stop::error(NOT_FOUND)),
        Opened::Found(_) if iterator < chunk.len().max(1) as i64 => return Err(Stop::error(BAD_DATA)),
        Opened::Found(sketch) => {
            let mut filter = BloomFilter::decode(sketch)?;
            match chunks::offset_of(&FilterHeader::Bloom(filter.header.clone()), iterator, chunk) {
                Ok(offset) => filter.sketch.array.write(offset, chunk)?,
                Err(Misfit::Offset) => return Err(Stop::error("ERR invalid offset - no link found")),
                Err(Misfit::Length) => return Err(Stop::error("ERR invalid chunk - Too big for current filter")),
            }
            filter
        }
    };
    filter.store(evaluation)?;
    Ok(Reply::OK)
}
