//! The commands `TDIGEST.*`.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::{Centroid, TDigestValue};
use dstore_resp::{CommandId, Reply};
use dstore_storage::layout::head::Kind;

use super::centroids::Distribution;
use super::{CENTROID_BYTES, Header, TDigest};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::sketch::{self, Opened, StoredSketch, arity_error, count, double, integer, within};

const DEFAULT_COMPRESSION: u64 = 100;
const WRONG_KEYWORD: &str = "ERR T-Digest: wrong keyword";
/// The rank of any value in an empty digest.
const NO_RANK: i64 = -2;

fn parse_compression(text: &[u8]) -> Result<u64, Stop> {
    let compression = integer(text, "ERR T-Digest: error parsing compression parameter")?;
    let compression =
        within(compression, 1..=u64::MAX, "ERR T-Digest: compression parameter needs to be a positive integer")?;
    if compression > TDigestValue::COMPRESSION_MAX {
        return Err(Stop::own(OwnError::SketchSize, "ERR T-Digest: compression parameter may be 100000 at most"));
    }
    Ok(compression)
}

/// `TDIGEST.CREATE key [COMPRESSION compression]`
pub(super) fn create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if !matches!(command.args.len(), 2 | 4) {
        return Err(arity_error(command));
    }
    let Opened::Missing(slot) = StoredSketch::open(evaluation, Kind::TDigest, &command.args[1])? else {
        return Err(Stop::error("ERR T-Digest: key already exists"));
    };
    let compression = match &command.args[2..] {
        [] => DEFAULT_COMPRESSION,
        [word, value] if word.eq_ignore_ascii_case(b"COMPRESSION") => parse_compression(value)?,
        _ => return Err(Stop::error(WRONG_KEYWORD)),
    };
    let sketch = StoredSketch::new(evaluation, Kind::TDigest, slot, 0)?;
    TDigest { sketch, header: Header::empty(compression) }.store(evaluation)?;
    Ok(Reply::OK)
}

/// `TDIGEST.RESET key`
pub(super) fn reset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let TDigest { sketch, header } = TDigest::existing(evaluation, &command.args[1])?;
    TDigest { sketch: sketch.emptied(evaluation)?, header: Header::empty(header.compression) }.store(evaluation)?;
    Ok(Reply::OK)
}

/// `TDIGEST.ADD key value...`
pub(super) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut digest = TDigest::existing(evaluation, &command.args[1])?;
    let observation = |text: &Bytes| match double(text, "ERR T-Digest: error parsing val parameter")? {
        mean if mean.is_finite() => Ok(Centroid { mean, weight: 1 }),
        _ => Err(Stop::error("ERR T-Digest: val parameter needs to be a finite number")),
    };
    digest.add(&command.args[2..].iter().map(observation).collect::<Result<Vec<_>, _>>()?)?;
    digest.store(evaluation)?;
    Ok(Reply::OK)
}

/// The arguments of TDIGEST.MERGE behind its destination.
struct Merge<'a> {
    keys: &'a [Bytes],
    compression: Option<u64>,
    /// Whether the destination loses its own observations.
    overrides: bool,
}

impl<'a> Merge<'a> {
    fn parse(command: Command<'a>) -> Result<Merge<'a>, Stop> {
        let wanted = integer(&command.args[2], "ERR T-Digest: error parsing numkeys")?;
        let wanted = within(wanted, 1..=u64::MAX, "ERR T-Digest: numkeys needs to be a positive integer")?;
        let mut args = ArgumentReader::new(&command.args[3..]);
        let keys = args.next_n(wanted as usize).ok_or_else(|| arity_error(command))?;
        let mut merge = Merge { keys, compression: None, overrides: false };
        while args.has_more() {
            if args.accept("OVERRIDE") {
                merge.overrides = true;
            } else if args.accept("COMPRESSION") {
                merge.compression = Some(parse_compression(args.next().ok_or_else(|| arity_error(command))?)?);
            } else {
                return Err(Stop::error(WRONG_KEYWORD));
            }
        }
        Ok(merge)
    }
}

/// `TDIGEST.MERGE destination numkeys source... [COMPRESSION compression] [OVERRIDE]`
pub(super) fn merge(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let destination = StoredSketch::open(evaluation, Kind::TDigest, &command.args[1])?;
    let Merge { keys, compression, overrides } = Merge::parse(command)?;
    let mut sources = keys.iter().map(|key| TDigest::existing(evaluation, key)).collect::<Result<Vec<_>, _>>()?;
    let mut inherited = sources.iter().map(|source| source.header.compression).max().unwrap_or(DEFAULT_COMPRESSION);
    let sketch = match destination {
        Opened::Missing(slot) => StoredSketch::new(evaluation, Kind::TDigest, slot, 0)?,
        Opened::Found(sketch) => {
            if !overrides {
                sources.insert(0, TDigest::existing(evaluation, &command.args[1])?);
                inherited = sources[0].header.compression;
            }
            sketch.emptied(evaluation)?
        }
    };
    let mut merged = TDigest { sketch, header: Header::empty(compression.unwrap_or(inherited)) };
    for source in sources {
        if merged.len() > merged.header.merged {
            merged.merge_buffer()?;
        }
        merged.add(&source.centroids()?)?;
        merged.header.min = merged.header.min.min(source.header.min);
        merged.header.max = merged.header.max.max(source.header.max);
    }
    merged.store(evaluation)?;
    Ok(Reply::OK)
}

/// `TDIGEST.MIN key` and `TDIGEST.MAX key`
pub(super) fn extreme(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let header = TDigest::existing(evaluation, &command.args[1])?.header;
    let extreme = if command.spec.id == CommandId::TDigestMin { header.min } else { header.max };
    Ok(Reply::Double(if header.weight() == 0 { f64::NAN } else { extreme }))
}

/// Parses the arguments behind the key, and replies with an estimate for each. An empty digest gives `nothing`.
fn estimate_each<T>(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    parse: impl Fn(&Bytes) -> Result<T, Stop>,
    nothing: Reply,
    estimate: impl Fn(&Distribution, T) -> Reply,
) -> Result<Reply, Stop> {
    let digest = TDigest::existing(evaluation, &command.args[1])?;
    let asked = command.args[2..].iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let Some(distribution) = digest.distribution()? else { return Ok(Reply::Array(vec![nothing; asked.len()])) };
    evaluation.spend(asked.len() * distribution.cost())?;
    Ok(Reply::Array(asked.into_iter().map(|asked| estimate(&distribution, asked)).collect()))
}

/// `TDIGEST.QUANTILE key quantile...`
pub(super) fn quantile(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let parse = |text: &Bytes| match double(text, "ERR T-Digest: error parsing quantile")? {
        fraction @ 0.0..=1.0 => Ok(fraction),
        _ => Err(Stop::error("ERR T-Digest: quantile should be in [0,1]")),
    };
    estimate_each(evaluation, command, parse, Reply::Double(f64::NAN), |all, fraction| {
        Reply::Double(all.quantile(fraction))
    })
}

/// `TDIGEST.CDF key value...`
pub(super) fn cdf(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let parse = |text: &Bytes| double(text, "ERR T-Digest: error parsing cdf");
    estimate_each(evaluation, command, parse, Reply::Double(f64::NAN), |all, value| Reply::Double(all.cdf(value)))
}

/// `TDIGEST.RANK key value...` and `TDIGEST.REVRANK key value...`
pub(super) fn rank(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let is_reverse = command.spec.id == CommandId::TDigestRevRank;
    let parse = |text: &Bytes| double(text, "ERR T-Digest: error parsing value");
    estimate_each(evaluation, command, parse, Reply::Integer(NO_RANK), |all, value| {
        let below = all.cdf(value) * all.total;
        // Both round a half towards the lower rank.
        let rank = match is_reverse {
            true if value > all.max => -1.0,
            true => all.total - below.round(),
            false if value < all.min => -1.0,
            false => below.floor() + if below.fract() > 0.5 { 1.0 } else { 0.0 },
        };
        Reply::Integer(rank as i64)
    })
}

/// `TDIGEST.BYRANK key rank...` and `TDIGEST.BYREVRANK key rank...`
pub(super) fn by_rank(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let is_reverse = command.spec.id == CommandId::TDigestByRevRank;
    let parse = |text: &Bytes| {
        within(
            integer(text, "ERR T-Digest: error parsing rank")?,
            0..=u64::MAX,
            "ERR T-Digest: rank needs to be non negative",
        )
    };
    estimate_each(evaluation, command, parse, Reply::Double(f64::NAN), |all, rank| {
        let rank = rank as f64;
        Reply::Double(match is_reverse {
            true if rank == 0.0 => all.max,
            true if rank >= all.total => f64::NEG_INFINITY,
            true => all.quantile((all.total - rank - 1.0) / all.total),
            false if rank >= all.total => f64::INFINITY,
            false => all.quantile(rank / all.total),
        })
    })
}

/// `TDIGEST.TRIMMED_MEAN key low_cut_quantile high_cut_quantile`
pub(super) fn trimmed_mean(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let digest = TDigest::existing(evaluation, &command.args[1])?;
    let low = double(&command.args[2], "ERR T-Digest: error parsing low_cut_percentile")?;
    let high = double(&command.args[3], "ERR T-Digest: error parsing high_cut_percentile")?;
    if !(0.0..=1.0).contains(&low) || !(0.0..=1.0).contains(&high) {
        return Err(Stop::error("ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]"));
    }
    if low >= high {
        return Err(Stop::error("ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile"));
    }
    Ok(Reply::Double(digest.distribution()?.map_or(f64::NAN, |all| all.trimmed_mean(low, high))))
}

/// `TDIGEST.INFO key`
pub(super) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let digest = TDigest::existing(evaluation, &command.args[1])?;
    let (header, capacity) = (digest.header, TDigestValue::capacity(digest.header.compression));
    Ok(sketch::info([
        ("Compression", count(header.compression)),
        ("Capacity", count(capacity)),
        ("Merged nodes", count(header.merged)),
        ("Unmerged nodes", count(digest.len() - header.merged)),
        ("Merged weight", count(header.merged_weight)),
        ("Unmerged weight", count(header.unmerged_weight)),
        ("Observations", count(header.weight())),
        ("Total compressions", count(header.compressions)),
        // What the digest takes in Redis's memory.
        ("Memory usage", count(8 + capacity * CENTROID_BYTES)),
    ]))
}
