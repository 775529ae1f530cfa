//! The commands `CF.*`.

use std::ops::RangeInclusive;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::{CuckooHeader, FilterHeader};
use dstore_resp::{CommandId, ProtocolVersion, Reply};
use dstore_storage::layout::head::Kind;

use super::{Compaction, CuckooFilter, NOT_FOUND, default_header, sized};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::settings::tuning::{CUCKOO_BUCKET_SIZES, CUCKOO_ITERATIONS, FILTER_CAPACITIES, FILTER_EXPANSIONS};
use crate::eval::stop::Stop;
use crate::types::sketch::chunks;
use crate::types::sketch::{self, Opened, StoredSketch, arity_error, count, integer, one_or_all, within};

const BAD_CAPACITY: &str = "Bad capacity";
const EXISTS: &str = "ERR item exists";
const INVALID_POSITION: &str = "Invalid position";

/// The capacities that give a filter at least two buckets.
fn capacities(header: &CuckooHeader) -> RangeInclusive<u64> {
    2 * u64::from(header.bucket_size)..=*FILTER_CAPACITIES.end()
}

/// The value of an option of CF.RESERVE, if it is given.
fn option(options: &[Bytes], name: &str, allowed: RangeInclusive<u64>) -> Result<Option<u64>, Stop> {
    let Some(at) = options.iter().position(|word| word.eq_ignore_ascii_case(name.as_bytes())) else { return Ok(None) };
    let refuse = |text: String| Stop::Reply(Reply::error(text));
    let value = options.get(at + 1).and_then(|value| parse_i64(value));
    let value = value.ok_or_else(|| refuse(format!("Couldn't parse {name}")))?;
    let valid = u64::try_from(value).ok().filter(|value| allowed.contains(value));
    let (min, max) = allowed.into_inner();
    valid.map(Some).ok_or_else(|| refuse(format!("{name}: value must be in the range [{min}, {max}]")))
}

/// `CF.RESERVE key capacity [BUCKETSIZE size] [MAXITERATIONS count] [EXPANSION expansion]`. As in Redis, unknown words are ignored.
pub(super) fn reserve(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = &command.args[3..];
    if !options.len().is_multiple_of(2) {
        return Err(arity_error(command));
    }
    let (capacity, mut header) = (integer(&command.args[2], BAD_CAPACITY)?, default_header(evaluation));
    if let Some(iterations) = option(options, "MAXITERATIONS", CUCKOO_ITERATIONS)? {
        header.iterations_max = iterations as u16;
    }
    if let Some(size) = option(options, "BUCKETSIZE", CUCKOO_BUCKET_SIZES)? {
        header.bucket_size = size as u8;
    }
    if let Some(expansion) = option(options, "EXPANSION", FILTER_EXPANSIONS)? {
        header.expansion = expansion as u16;
    }
    let capacity = within(capacity, capacities(&header), "Capacity must be in the range [2 * BUCKETSIZE, 1073741824]")?;
    let Opened::Missing(slot) = StoredSketch::open(evaluation, Kind::CuckooFilter, &command.args[1])? else {
        return Err(Stop::error(EXISTS));
    };
    CuckooFilter::new(evaluation, slot, sized(header, capacity))?.store(evaluation)?;
    Ok(Reply::OK)
}

/// What became of an item that was to be added. Its number is the reply of CF.INSERTNX.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Added {
    Full = -1,
    Present = 0,
    New = 1,
}

/// `CF.ADD key item` and `CF.ADDNX key item`
pub(super) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let capacity = evaluation.context.limits.cuckoo_capacity;
    match add_items(evaluation, command, Some(capacity), &command.args[2..])?[0] {
        Added::Full => Err(Stop::error("Filter is full")),
        added => Ok(Reply::Boolean(added == Added::New)),
    }
}

/// `CF.INSERT key [CAPACITY capacity] [NOCREATE] ITEMS item...`, and the same for CF.INSERTNX.
pub(super) fn insert(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut capacity, mut may_create) = (evaluation.context.limits.cuckoo_capacity, true);
    let mut args = ArgumentReader::new(&command.args[2..]);
    loop {
        match args.next().ok_or_else(|| arity_error(command))?.to_ascii_uppercase().as_slice() {
            b"ITEMS" if args.has_more() => break,
            b"ITEMS" => return Err(arity_error(command)),
            b"NOCREATE" => may_create = false,
            b"CAPACITY" => {
                let wanted = integer(args.next().ok_or_else(|| arity_error(command))?, BAD_CAPACITY)?;
                let allowed = capacities(&default_header(evaluation));
                capacity = within(wanted, allowed, "Capacity must be in the range [cf-bucket-size * 2, 1073741824]")?;
            }
            _ => return Err(Stop::error("Unknown argument received")),
        }
    }
    let is_boolean =
        command.spec.id == CommandId::CfInsert && evaluation.context.meter.protocol() == ProtocolVersion::Resp3;
    let reply = |added| if is_boolean { Reply::Boolean(added == Added::New) } else { Reply::Integer(added as i64) };
    let added = add_items(evaluation, command, may_create.then_some(capacity), args.rest())?;
    Ok(Reply::Array(added.into_iter().map(reply).collect()))
}

/// Adds items to the command's filter. With a `capacity`, a missing filter is created.
fn add_items(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    capacity: Option<u64>,
    items: &[Bytes],
) -> Result<Vec<Added>, Stop> {
    let mut filter = match (StoredSketch::open(evaluation, Kind::CuckooFilter, &command.args[1])?, capacity) {
        (Opened::Found(sketch), _) => CuckooFilter::decode(sketch)?,
        (Opened::Missing(slot), Some(capacity)) => {
            CuckooFilter::new(evaluation, slot, sized(default_header(evaluation), capacity))?
        }
        (Opened::Missing(_), None) => return Err(Stop::error(NOT_FOUND)),
    };
    if u32::from(filter.header.sub_filters) >= evaluation.context.limits.cuckoo_sub_filters_max {
        return Err(Stop::error("Maximum expansions reached"));
    }
    let is_unique = matches!(command.spec.id, CommandId::CfAddNx | CommandId::CfInsertNx);
    let mut added = Vec::with_capacity(items.len());
    for item in items {
        let item = filter.hash(item)?;
        added.push(if is_unique && filter.has(item)? {
            Added::Present
        } else if filter.add(item)? {
            Added::New
        } else {
            Added::Full
        });
    }
    filter.store(evaluation)?;
    Ok(added)
}

/// `CF.EXISTS key item` and `CF.MEXISTS key item...`
pub(super) fn exists(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let filter = CuckooFilter::find(evaluation, &command.args[1])?;
    let has =
        |item: &Bytes| filter.as_ref().map_or(Ok(false), |filter| filter.has(filter.hash(item)?)).map(Reply::Boolean);
    let replies = command.args[2..].iter().map(has).collect::<Result<_, _>>()?;
    Ok(one_or_all(replies, command.spec.id == CommandId::CfExists))
}

/// `CF.COUNT key item`
pub(super) fn count_item(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let filter = CuckooFilter::find(evaluation, &command.args[1])?;
    filter.map_or(Ok(0), |filter| filter.count(filter.hash(&command.args[2])?)).map(count)
}

/// `CF.DEL key item`
pub(super) fn delete(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut filter = CuckooFilter::find(evaluation, &command.args[1])?.ok_or_else(|| Stop::error("Not found"))?;
    let was_there = filter.remove(filter.hash(&command.args[2])?)?;
    filter.store(evaluation)?;
    Ok(Reply::Boolean(was_there))
}

/// `CF.COMPACT key`
pub(super) fn compact(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let filter = CuckooFilter::find(evaluation, &command.args[1])?;
    let mut filter = filter.ok_or_else(|| Stop::error("Cuckoo filter was not found"))?;
    filter.compact(Compaction::Whole)?;
    filter.store(evaluation)?;
    Ok(Reply::OK)
}

/// `CF.INFO key`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let CuckooFilter { sketch, header, .. } = CuckooFilter::existing(evaluation, &command.args[1])?;
    Ok(sketch::info([
        // What the filter takes in Redis's memory.
        ("Size", count(40 + 16 * u64::from(header.sub_filters) + sketch.array.len())),
        ("Number of buckets", count(header.buckets)),
        ("Number of filters", count(header.sub_filters)),
        ("Number of items inserted", count(header.items)),
        ("Number of items deleted", count(header.deletions)),
        ("Bucket size", count(header.bucket_size)),
        ("Expansion rate", count(header.expansion)),
        ("Max iterations", count(header.iterations_max)),
    ]))
}

/// `CF.DEBUG key`
pub(super) fn debug(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let CuckooHeader { items, buckets, deletions, sub_filters, bucket_size, iterations_max, expansion } =
        CuckooFilter::existing(evaluation, &command.args[1])?.header;
    let line = format!(
        "bktsize:{bucket_size} buckets:{buckets} items:{items} deletes:{deletions} filters:{sub_filters} \
         max_iterations:{iterations_max} expansion:{expansion}"
    );
    Ok(Reply::Bulk(line.into()))
}

/// `CF.SCANDUMP key iterator`. Redis gives no chunks of an empty filter, so that a copy loses it. Here it has them too.
pub(super) fn scan_dump(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let iterator = parse_i64(&command.args[2]).filter(|iterator| *iterator >= 0);
    let iterator = iterator.ok_or_else(|| Stop::error(INVALID_POSITION))?;
    let CuckooFilter { sketch, header, .. } = CuckooFilter::existing(evaluation, &command.args[1])?;
    chunks::scan(&FilterHeader::Cuckoo(header), &sketch.array, iterator, Reply::Null)
}

/// `CF.LOADCHUNK key iterator data`
pub(super) fn load_chunk(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let iterator = parse_i64(&command.args[2]).filter(|iterator| *iterator != 0);
    let (iterator, chunk) = (iterator.ok_or_else(|| Stop::error(INVALID_POSITION))?, &command.args[3]);
    let filter = match (StoredSketch::open(evaluation, Kind::CuckooFilter, &command.args[1])?, iterator) {
        (Opened::Missing(slot), FilterHeader::ITERATOR) => CuckooFilter::new(
            evaluation,
            slot,
            CuckooHeader::decode(chunk).ok_or_else(|| Stop::error("Invalid header"))?,
        )?,
        (Opened::Missing(_), _) => return Err(Stop::error(NOT_FOUND)),
        (Opened::Found(_), FilterHeader::ITERATOR) => return Err(Stop::error(EXISTS)),
        (Opened::Found(sketch), _) => {
            let mut filter = CuckooFilter::decode(sketch)?;
            let offset = chunks::offset_of(&FilterHeader::Cuckoo(filter.header), iterator, chunk).ok();
            let offset = offset.filter(|_| !chunk.is_empty()).ok_or_else(|| Stop::error("Couldn't load chunk!"))?;
            filter.sketch.array.write(offset, chunk)?;
            filter
        }
    };
    filter.store(evaluation)?;
    Ok(Reply::OK)
}
