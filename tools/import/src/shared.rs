//! [`SharedDefinitions`]: keeps an import of selected keys from changing what the cluster's other applications use.
//!
//! Function libraries belong to no database, and search indexes to no pattern. Such an import adds libraries, but replaces none that the
//! cluster had before. It copies indexes only with all of database 0.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp_client::Connection;
use dstore_transfer::command::{Command, equals_any_ignore_case};
use dstore_transfer::selection::Selection;

use crate::definitions::{
    SEARCH_LEFT_OUT_MESSAGE, drops_index_with_documents, is_search_definition, why_index_is_missed,
};
use crate::report::ImportReport;

/// The libraries and indexes that the cluster had when the import was started.
pub(crate) struct SharedDefinitions {
    selection: Selection,
    libraries: BTreeMap<Bytes, Bytes>,
    indexes: Vec<Bytes>,
}

impl SharedDefinitions {
    pub(crate) fn read(cluster: &mut Connection, selection: &Selection) -> anyhow::Result<SharedDefinitions> {
        let Some(libraries) = cluster.fetch_libraries()? else {
            anyhow::bail!("the cluster refuses FUNCTION LIST, which an import with --db or --match needs");
        };
        Ok(SharedDefinitions { selection: selection.clone(), libraries, indexes: cluster.fetch_search_index_names()? })
    }

    /// Whether the import may send `command`. Reports it as refused if the selected keys lack something without it.
    pub(crate) fn allows(&self, command: &Command, report: &ImportReport) -> bool {
        let verdict = match &command.args[1..] {
            [verb, .., last] if command.has_name_in(&["FUNCTION"]) => self.judge_function(verb, last),
            [verb] if command.has_name_in(&["FUNCTION"]) => self.judge_function(verb, b""),
            _ if self.selection.takes_search() || !is_search_definition(command) => Ok(true),
            _ if self.selection.destination(0).is_none() => Ok(false),
            _ if drops_index_with_documents(command) => Err("it would also delete keys that are not selected"),
            _ => {
                report.print_message_once(SEARCH_LEFT_OUT_MESSAGE);
                why_index_is_missed(command, &self.selection, &self.indexes).map_or(Ok(false), Err)
            }
        };
        verdict.inspect_err(|why| report.record_refused_command(command, why)).unwrap_or(false)
    }

    fn judge_function(&self, verb: &[u8], last: &[u8]) -> Result<bool, &'static str> {
        if equals_any_ignore_case(verb, &["DELETE"]) {
            return Ok(!self.libraries.contains_key(last));
        } else if !equals_any_ignore_case(verb, &["LOAD"]) {
            return Err("it would change the libraries of other applications");
        }
        match library_name(last).and_then(|name| self.libraries.get(name)) {
            None => Ok(true),
            Some(code) if code == last => Ok(false),
            Some(_) => Err("the cluster has another library of this name"),
        }
    }
}

/// The name in the first line of a library's code: `#!lua name=NAME`.
fn library_name(code: &[u8]) -> Option<&[u8]> {
    let mut words = code.split(|byte| *byte == b'\n').next()?.split(u8::is_ascii_whitespace);
    let name = words.find_map(|word| word.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")))?.1;
    name.split(|byte| b"\"'".contains(byte)).find(|part| !part.is_empty())
}
