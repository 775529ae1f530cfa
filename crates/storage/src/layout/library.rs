//! Scripts, functions, cluster-wide settings, users and the definitions of indexes.
//!
//! ```text
//! 0x05 | 0x00                     number of scripts that came with EVAL alone (u32)
//! 0x05 | 0x01 | SHA-1             a script: 1 if it stays until SCRIPT FLUSH, 0 if it came with EVAL (u8)
//! 0x05 | 0x02 | SHA-1             the text of a script or library
//! 0x05 | 0x03 | name              a library of functions: the SHA-1 of its text
//! 0x05 | 0x04 | name in lower case   a function: SHA-1 of its library's text | flags (u8) | its name | the library's name, both
//!                                 behind their length (u8) | and if it has a description, 1 and that
//! 0x05 | 0x05 | name              a setting of the whole cluster, as CONFIG SET takes it
//! 0x05 | 0x06 | name              a user: its rules, separated by newlines
//! 0x05 | 0x07                     how often users were changed (u64)
//! 0x05 | 0x08 | 0x00              the number of indexes, aliases and dictionaries (u64), if there are any
//! 0x05 | 0x08 | 0x01 | name       0 and the definition of an index; or 1 and the name of the index that has this alias
//! 0x05 | 0x08 | 0x02 | name       a dictionary: its terms in order, each behind its length (u16)
//! ```
//!
//! SHA-1 values are stored as 40 hexadecimal digits, as clients send them.
//!
//! Every EVALSHA looks up the script's record, but its text is needed only for compilation: so these are two records.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use super::tag;

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// The number of scripts stored from EVAL; it has no name.
    Counts = 0,
    /// Scripts.
    Scripts = 1,
    /// Texts.
    Texts = 2,
    /// Libraries.
    Libraries = 3,
    /// Functions.
    Functions = 4,
    /// Cluster-wide settings.
    Settings = 5,
    /// Users.
    Users = 6,
    /// The number of changes to users; it has no name.
    UserChanges = 7,
}

/// The key of a record by its name.
pub fn key(table: Table, name: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(2 + name.len());
    key.put_u8(tag::LIBRARY);
    key.put_u8(table as u8);
    key.put_slice(name);
    key.freeze()
}

/// The key span of a table.
pub fn span(table: Table) -> Range<Vec<u8>> {
    vec![tag::LIBRARY, table as u8]..vec![tag::LIBRARY, table as u8 + 1]
}

/// Whether a key is that of a setting, or of the number that counts each change to users.
pub fn is_setting(key: &[u8]) -> bool {
    key.starts_with(&[tag::LIBRARY, Table::Settings as u8]) || key == [tag::LIBRARY, Table::UserChanges as u8]
}

/// The name at the end of a key.
pub fn name(key: &[u8]) -> &[u8] {
    key.get(2..).unwrap_or_default()
}

/// The records about indexes for search.
pub mod catalog {
    use super::{Bytes, Range, tag};

    const TABLE: u8 = 8;

    /// The key of the number of names.
    pub const COUNT_KEY: [u8; 3] = [tag::LIBRARY, TABLE, 0];

    /// The key span of the dictionaries.
    pub const DICTIONARY_SPAN: Range<[u8; 3]> = [tag::LIBRARY, TABLE, 2]..[tag::LIBRARY, TABLE, 3];

    /// The key span of the indexes and aliases.
    pub const SPAN: Range<[u8; 3]> = [tag::LIBRARY, TABLE, 1]..[tag::LIBRARY, TABLE, 2];

    /// The first byte of the record of an index.
    pub const INDEX: u8 = 0;

    /// The first byte of the record of an alias.
    pub const ALIAS: u8 = 1;

    /// The key of the record of a name.
    pub fn key(name: &[u8]) -> Bytes {
        [&SPAN.start[..], name].concat().into()
    }

    /// The name in a key; none unless the key is that of an index or an alias.
    pub fn name(key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&SPAN.start)
    }

    /// The key of a dictionary.
    pub fn dictionary_key(name: &[u8]) -> Bytes {
        [&DICTIONARY_SPAN.start[..], name].concat().into()
    }

    /// The name in a key; none unless the key is that of a dictionary.
    pub fn dictionary_name(key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&DICTIONARY_SPAN.start)
    }
}

#[cfg(test)]
mod tests {
    use super::{Table, key, name, span};

    #[test]
    fn keys_stand_in_the_span_of_their_table() {
        let script = key(Table::Scripts, b"abc");
        assert_eq!(name(&script), b"abc");
        assert!(span(Table::Scripts).contains(&script.to_vec()));
        assert!(!span(Table::Texts).contains(&script.to_vec()));
    }
}
