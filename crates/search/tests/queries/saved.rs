//! Definitions as Redis saves and describes them. `tests/ecosystem/oracle/transfer.py --record` writes `saved.txt`.

use bytes::Bytes;
use dstore_rdb::ModuleParts;
use dstore_resp::{Decoded, Reply, ReplyDecoder, ReplyLimits};
use dstore_search::{
    Error, IndexDefinition, check_rdb_can_store_index, commands_from_ft_info, commands_from_rdb, save_indexes,
};

use crate::support::words;

struct Case {
    commands: &'static str,
    saved: Vec<u8>,
    /// FT.INFO and FT.SYNDUMP, with spaces for line breaks.
    replies: &'static str,
}

fn cases() -> impl Iterator<Item = Case> {
    include_str!("saved.txt").split("\n\n").map(|case| {
        let [commands, hex, replies] = Vec::from_iter(case.lines())[..] else { panic!("{case}") };
        let saved = hex::decode(hex).unwrap();
        Case { commands, saved, replies }
    })
}

/// Executes the commands of one index, and saves it.
fn save(commands: impl IntoIterator<Item = Vec<Bytes>>) -> Result<Vec<u8>, Error> {
    let mut commands = commands.into_iter();
    let first = commands.next().unwrap();
    let (mut index, mut aliases) = (IndexDefinition::create(&first[1], &first[2..])?, Vec::new());
    for command in commands {
        match &command[0][..] {
            b"FT.ALTER" => index.alter(&command[2..])?,
            b"FT.SYNUPDATE" => index.update_synonyms(&command[2..])?,
            _ => aliases.push(command[1].clone()),
        }
    }
    Ok(save_indexes(&[(index, aliases)])?.finish())
}

fn read(saved: &[u8]) -> Option<Vec<Vec<Bytes>>> {
    commands_from_rdb(ModuleParts::new(saved, 1 << 20).ok()?)
}

fn describe(replies: &str) -> Option<Vec<Vec<Bytes>>> {
    let decoded = ReplyDecoder::new(ReplyLimits::default()).decode((replies.replace(' ', "\r\n") + "\r\n").as_bytes());
    let Ok(Decoded::Message(Reply::Array(replies), _)) = decoded else { panic!("{replies}") };
    commands_from_ft_info(&replies[0], &replies[1])
}

#[test]
fn indexes_are_saved_with_the_bytes_of_redis_and_read_back() {
    for Case { commands, saved, .. } in cases() {
        assert_eq!(save(commands.split(';').map(words)).unwrap(), saved, "{commands}");
        assert_eq!(save(read(&saved).unwrap()).unwrap(), saved, "{commands}");
    }
}

#[test]
fn a_description_has_all_but_aliases_phonetics_and_ef_runtime() {
    for Case { commands, replies, .. } in cases() {
        let shown = commands
            .replace(";FT.ALIASADD other i", "")
            .replace("PHONETIC dm:fr", "")
            .replace("RUNTIME 44", "RUNTIME 10");
        assert_eq!(save(describe(replies).unwrap()).unwrap(), save(shown.split(';').map(words)).unwrap(), "{commands}");
    }
    for known in ["+SORTABLE", "+default_score"] {
        assert_eq!(describe(&cases().next().unwrap().replies.replace(known, "+new")), None);
    }
}

#[test]
fn a_cut_or_unknown_form_is_refused_and_no_changed_bit_panics() {
    const ID_BYTES: usize = 9;
    for Case { saved, .. } in cases().take(11) {
        assert!((0..saved.len()).all(|length| read(&saved[..length]).is_none()));
        for bit in 0..8 * saved.len() {
            let mut changed = saved.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            if let Some(commands) = read(&changed) {
                assert!(bit / 8 >= ID_BYTES, "another name or version was read");
                _ = save(commands);
            }
        }
    }
}

#[test]
fn what_redis_stack_lacks_is_not_saved() {
    for field in [
        "v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
        "v VECTOR SVS-VAMANA 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        "a\0b TAG",
    ] {
        assert!(
            check_rdb_can_store_index(&IndexDefinition::create(b"i", &words(&format!("SCHEMA {field}"))).unwrap(), &[])
                .is_err(),
            "{field}"
        );
    }
}

#[test]
fn nofields_is_saved_without_maxtextfields() {
    let with = |options: &str| save([words(&format!("FT.CREATE i {options} SCHEMA a TEXT"))]).unwrap();
    assert_eq!(with("NOFIELDS MAXTEXTFIELDS"), with("NOFIELDS"));
}

/// Describes an index of Redis 8 whose only field is a vector with these attributes.
fn describe_vector(attributes: &str) -> Option<Vec<Vec<Bytes>>> {
    let field = format!("identifier v attribute v type VECTOR algorithm {attributes}");
    describe(&format!(
        "*2 *8 +index_name +i +index_options *0 +index_definition *4 +key_type +HASH +indexes_all +false +attributes *1 *{} +{} *0",
        field.split(' ').count(),
        field.replace(' ', " +")
    ))
}

#[test]
fn vector_fields_of_redis_8_are_created_whatever_their_tuning() {
    for (algorithm, element, shown, kept) in [
        (
            "SVS-VAMANA",
            "FLOAT32",
            "compression GlobalSQ8 training_threshold 10240",
            "compression LVQ8 training_threshold 10240",
        ),
        ("SVS-VAMANA", "FLOAT16", "compression LeanVec4x8 reduced_dim 2", "compression LeanVec4x8"),
        ("SVS-VAMANA", "FLOAT32", "graph_max_degree 40 compression GlobalSQ4", "graph_max_degree 40"),
        ("SVS-VAMANA", "FLOAT32", "compression NO_COMPRESSION training_threshold 0", "compression NO_COMPRESSION"),
        ("HNSW", "INT8", "M 8 ef_runtime 30 unknown true", "M 8 ef_runtime 30"),
    ] {
        let common = format!("{element} dim 4 distance_metric L2");
        let commands = describe_vector(&format!("{algorithm} data_type {common} {shown} INDEXMISSING")).unwrap();
        let count = 6 + kept.split(' ').count();
        let expected =
            format!("FT.CREATE i ON HASH SCHEMA v AS v VECTOR {algorithm} {count} TYPE {common} {kept} INDEXMISSING");
        assert_eq!(commands, [words(&expected)]);
        IndexDefinition::create(b"i", &commands[0][2..]).unwrap();
    }
    assert_eq!(describe_vector("FLAT data_type FLOAT32 dim 4 distance_metric L2 UNKNOWN INDEXMISSING"), None);
}
