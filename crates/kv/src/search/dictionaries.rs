//! FT.DICTADD, FT.DICTDEL and FT.DICTDUMP. A dictionary is one record of the library.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};
use dstore_search::{Dictionaries, Dictionary};

use super::reader::refusal;
use super::rights::Rights;
use crate::eval::catalog;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// The work to sort a byte of terms.
const SORTING_WORK: usize = 20;

/// The most dictionaries of one FT.SPELLCHECK, which has them all in memory.
const NAMED_MAX: usize = 8;

/// The dictionaries that the options of FT.SPELLCHECK name.
pub(super) fn named_in<'a>(evaluation: &Evaluation<'_>, command: Command<'a>) -> Result<Dictionaries<'a>, Stop> {
    let names =
        command.args[3..].windows(3).filter(|words| words[0].eq_ignore_ascii_case(b"TERMS")).map(|words| &words[2]);
    if names.clone().count() > NAMED_MAX {
        return Err(Stop::own(OwnError::SearchRequest, format!("ERR TERMS may be given {NAMED_MAX} times")));
    }
    names.map(|name| Ok((name, find(evaluation, command, name)?))).collect()
}

/// The dictionary with this name, if the user may use it; an empty one does not exist.
fn find(evaluation: &Evaluation<'_>, command: Command<'_>, name: &[u8]) -> Result<Dictionary, Stop> {
    Rights::of(evaluation, command).check_dictionary(name)?;
    let record = catalog::dictionary(evaluation, name)?.unwrap_or_default();
    evaluation.spend(record.len() * SORTING_WORK)?;
    Ok(Dictionary::from_record(record))
}

/// `FT.DICTADD dict term ...` and `FT.DICTDEL dict term ...`
pub(super) fn change(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, terms) = (&command.args[1], &command.args[2..]);
    evaluation.spend(terms.iter().map(Bytes::len).sum::<usize>() * SORTING_WORK)?;
    let before = find(evaluation, command, name)?;
    let after = match command.spec.id {
        CommandId::FtDictAdd => before.with_terms(terms).map_err(refusal)?,
        _ => before.without_terms(terms),
    };
    let changed = after.terms().count().abs_diff(before.terms().count());
    if changed > 0 {
        catalog::set_dictionary(evaluation, name, after.into_record())?;
    }
    Ok(Reply::Integer(changed as i64))
}

/// `FT.DICTDUMP dict`
pub(super) fn dump(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (dictionary, mut room) = (find(evaluation, command, &command.args[1])?, ReplyRoom::new(evaluation));
    let terms =
        dictionary.terms().map(|term| room.take(term.len()).map(|()| Reply::Bulk(Bytes::copy_from_slice(term))));
    terms.collect::<Result<_, _>>().map(Reply::Set)
}
