//! JSON.GET and JSON.MGET.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_json::{Format, Path, print_string};
use dstore_resp::Reply;

use super::arguments::{self, wrong_count};
use super::replies::{self, REPLY_BYTES, Style};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::json::document::Document;
use crate::types::json::errors::no_path;
use crate::types::json::stored::{Cursor, Found};
use crate::types::json::work::Work;

/// `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path ...]`
pub(crate) fn get(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut format, mut style, mut paths) = (Format::default(), None, Vec::new());
    let mut rest = ArgumentReader::new(&command.args[2..]);
    while let Some(arg) = rest.next() {
        let is = |word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let options = [("INDENT", &mut format.indent), ("NEWLINE", &mut format.newline), ("SPACE", &mut format.space)];
        if let Some((_, option)) = options.into_iter().find(|(word, _)| is(word)) {
            *option = rest.next().ok_or_else(|| wrong_count(command))?;
        } else if is("FORMAT") {
            style = arguments::style(evaluation, command, rest.next(), b"STRING")?;
        } else if !is("NOESCAPE") {
            paths.push(&arg[..]);
        }
    }
    let paths: &[&[u8]] = if paths.is_empty() { &[b"."] } else { &paths };
    let work = &Work::new(evaluation);
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return Ok(Reply::Null);
    }
    let text = match (paths, style) {
        (_, Some(style)) => return in_style(&document, paths, style, format, work),
        ([text], None) => {
            let path = arguments::path(text, work)?;
            of_one_path(&document, &path)?.ok_or_else(|| no_path(path.as_str(), ""))?
        }
        (_, None) => of_several_paths(&document, paths, work)?,
    };
    laid_out(text, format, work)
}

/// `JSON.MGET key [key ...] path`
pub(crate) fn mget(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (path, keys) = command.args[1..].split_last().expect("the arity is checked");
    let work = &Work::new(evaluation);
    let path = arguments::path_if_valid(path, work)?;
    let mut replies = Vec::new();
    for key in keys {
        let text = work.briefly(|| match (Document::of(work, evaluation.open(key)?)?, &path) {
            (Some(document), Some(path)) if document.exists() => of_one_path(&document, path),
            _ => Ok(None),
        })?;
        work.hold(REPLY_BYTES + text.as_ref().map_or(0, Bytes::len))?;
        replies.push(text.map_or(Reply::Null, Reply::Bulk));
    }
    Ok(Reply::Array(replies))
}

fn laid_out(text: Bytes, format: Format<'_>, work: &Work<'_>) -> Result<Reply, Stop> {
    if format == Format::default() {
        return Ok(Reply::Bulk(text));
    }
    Ok(Reply::Bulk(format.apply(&text, work).map_err(|stopped| work.stop(stopped))?.into()))
}

/// None if a legacy path selects nothing.
fn of_one_path(document: &Document<'_>, path: &Path) -> Result<Option<Bytes>, Stop> {
    let (selected, mut out) = (document.select(path)?, Vec::new());
    match selected.first() {
        _ if !path.is_legacy() => print_array(&selected, &mut out)?,
        // Only the root shares the memory of its record. A short value would keep all of that alive.
        Some(root) if path.is_root() => return root.with(|root| root.item.text(root.parts)).map(Some),
        Some(first) => first.print(&mut out)?,
        None => return Ok(None),
    }
    Ok(Some(out.into()))
}

/// An object with a member for each valid path. One JSONPath among them makes all of them JSONPaths.
fn of_several_paths(document: &Document<'_>, paths: &[&[u8]], work: &Work<'_>) -> Result<Bytes, Stop> {
    let is_legacy = paths.iter().all(|text| Path::is_legacy_text(text));
    let (mut out, mut seen) = (vec![b'{'], BTreeSet::new());
    for text in paths {
        work.fill(REPLY_BYTES + text.len())?;
        let Some(path) = arguments::path_if_valid(text, work)?.filter(|_| seen.insert(text)) else { continue };
        out.extend((seen.len() > 1).then_some(b','));
        print_string(&String::from_utf8_lossy(text), &mut out);
        out.push(b':');
        let selected = document.select(&path)?;
        match selected.first() {
            _ if !is_legacy => print_array(&selected, &mut out)?,
            Some(first) => first.print(&mut out)?,
            None => return Err(no_path(text, "")),
        }
    }
    out.push(b'}');
    Ok(out.into())
}

fn print_array(selected: &[Cursor<'_>], out: &mut Vec<u8>) -> Result<(), Stop> {
    out.push(b'[');
    for (index, found) in selected.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        found.print(out)?;
    }
    out.push(b']');
    Ok(())
}

/// An array for each path.
fn in_style(
    document: &Document<'_>,
    paths: &[&[u8]],
    style: Style,
    format: Format<'_>,
    work: &Work<'_>,
) -> Result<Reply, Stop> {
    let of_value = |found: Found<'_>| match replies::value(found, Some(style))? {
        Reply::Bulk(text) if found.item.type_of().is_container() => laid_out(text, format, work),
        reply => Ok(reply),
    };
    let of_path = |text: &&[u8]| {
        work.fill(REPLY_BYTES)?;
        let selected = arguments::path_if_valid(text, work)?.map_or(Ok(Vec::new()), |path| document.select(&path))?;
        selected.into_iter().map(|cursor| cursor.with(of_value)).collect::<Result<_, _>>().map(Reply::Array)
    };
    paths.iter().map(of_path).collect::<Result<_, _>>().map(Reply::Array)
}
