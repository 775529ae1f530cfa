//! Rebuilds an index's commands from its FT.INFO reply, for a Redis version whose RDB encoding is unknown.

use bytes::Bytes;
use dstore_resp::Reply;

use super::definition::{Definition, field_keywords_from_flags, keyword_with_count_and_values};
use super::numbers::field;
use crate::index::IndexDefinition;

/// The commands that create an index, from Redis's replies to FT.INFO and FT.SYNDUMP in RESP2. `None` if the replies have an unknown form.
///
/// FT.INFO omits aliases, PHONETIC and TEMPORARY, so the commands lack them too.
pub fn commands_from_ft_info(info: &Reply, synonyms: &Reply) -> Option<Vec<Vec<Bytes>>> {
    let info = reply_pairs(info)?;
    let entry = |wanted: &str| info.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value);
    let mut definition = Definition {
        name: reply_text(entry("index_name")?)?,
        options: reply_texts(entry("index_options")?)?,
        fields: reply_items(entry("attributes")?)?.iter().map(field_args_from_attribute).collect::<Option<_>>()?,
        ..Definition::default()
    };
    for (name, value) in reply_pairs(entry("index_definition")?)? {
        match name.strip_prefix(b"default_").unwrap_or(&name) {
            b"key_type" => definition.options.extend(["ON".into(), reply_text(value)?]),
            b"prefixes" => definition.options.extend(keyword_with_count_and_values("PREFIX", reply_texts(value)?)),
            option @ (b"filter" | b"language" | b"language_field" | b"score" | b"score_field" | b"payload_field") => {
                definition.options.extend([option.to_ascii_uppercase().into(), reply_text(value)?]);
            }
            // INDEXALL does not affect search results, so it is dropped.
            b"indexes_all" => {}
            _ => return None,
        }
    }
    if let Some(stop_words) = entry("stopwords_list") {
        definition.options.extend(keyword_with_count_and_values("STOPWORDS", reply_texts(stop_words)?));
    }
    for (word, groups) in reply_pairs(synonyms)? {
        for group in reply_texts(groups)? {
            definition.synonyms.entry(group).or_default().push(word.clone());
        }
    }
    Some(definition.into_create_commands())
}

fn field_args_from_attribute(reply: &Reply) -> Option<Vec<Bytes>> {
    let mut rest = reply_texts(reply)?.into_iter();
    let mut named = |name: &str| rest.next().filter(|found| found == name).and_then(|_| rest.next());
    let mut words = vec![named("identifier")?, "AS".into(), named("attribute")?, named("type")?];
    let algorithm = if words[3] == "VECTOR" { Some(named("algorithm")?) } else { None };
    let (mut flags, mut required, mut tuning) = (0, Vec::new(), Vec::new());
    while let Some(word) = rest.next() {
        if let Some((flag, _)) = field::FLAG_KEYWORDS.iter().find(|(_, option)| word == option) {
            flags |= flag;
            continue;
        }
        match &word[..] {
            b"data_type" if algorithm.is_some() => required.extend(["TYPE".into(), rest.next()?]),
            b"dim" | b"distance_metric" if algorithm.is_some() => required.extend([word, rest.next()?]),
            // Any other word in capitals is a flag, and has no value.
            b"M" | [b'a'..=b'z', ..] if algorithm.is_some() => tuning.push([word, rest.next()?]),
            b"CASESENSITIVE" => words.push(word),
            b"coord_system" => words.push(rest.next()?),
            b"WEIGHT" | b"SEPARATOR" => {
                let value = rest.next()?;
                if !value.is_empty() {
                    words.extend([word, value]);
                }
            }
            _ => return None,
        }
    }
    if let Some(algorithm) = algorithm {
        words.extend(vector_args(&algorithm, &required, tuning));
    }
    words.extend(field_keywords_from_flags(flags));
    Some(words)
}

/// The arguments after VECTOR, with those tuning parameters that FT.CREATE accepts.
///
/// FT.INFO shows some parameters under internal names. They only tune Redis's graph and its compression. DSTORE has neither, so dropping
/// such a parameter changes no result.
fn vector_args(algorithm: &Bytes, required: &[Bytes], tuning: Vec<[Bytes; 2]>) -> Vec<Bytes> {
    let args_with = |tuning: &[Bytes]| {
        Vec::from_iter(keyword_with_count_and_values(algorithm.clone(), [required, tuning].concat()))
    };
    let mut accepted = Vec::new();
    for mut parameter in tuning {
        // Without Intel's library, Redis replaces any compression by 8-bit scalar quantization. LVQ8 is the closest choice of FT.CREATE.
        if parameter == ["compression", "GlobalSQ8"] {
            parameter[1] = "LVQ8".into();
        }
        let schema = [vec!["SCHEMA".into(), "v".into(), "VECTOR".into()], args_with(&parameter)].concat();
        if IndexDefinition::create(b"i", &schema).is_ok() {
            accepted.extend(parameter);
        }
    }
    args_with(&accepted)
}

fn reply_text(reply: &Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(text) | Reply::Status(text) => Some(text.clone()),
        Reply::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}

fn reply_items(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}

fn reply_texts(reply: &Reply) -> Option<Vec<Bytes>> {
    reply_items(reply)?.iter().map(reply_text).collect()
}

fn reply_pairs(reply: &Reply) -> Option<Vec<(Bytes, &Reply)>> {
    reply_items(reply)?.chunks(2).map(|pair| Some((reply_text(&pair[0])?, pair.get(1)?))).collect()
}
