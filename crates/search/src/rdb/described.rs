//! Rebuilds an index's commands from its FT.INFO reply, for a Redis version whose RDB encoding is unknown.

use bytes::Bytes;
use dstore_resp::Reply;

use super::definition::{Definition, counted_arguments, field_options};
use super::numbers::field;

/// The commands that create an index, from Redis's replies to FT.INFO and FT.SYNDUMP in RESP2. None if these have an unknown form.
///
/// FT.INFO omits aliases, PHONETIC and TEMPORARY, so the commands lack them too.
pub fn described_commands(info: &Reply, synonyms: &Reply) -> Option<Vec<Vec<Bytes>>> {
    let info = pairs(info)?;
    let entry = |wanted: &str| info.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value);
    let mut definition = Definition {
        name: word(entry("index_name")?)?,
        options: words(entry("index_options")?)?,
        fields: items(entry("attributes")?)?.iter().map(attribute).collect::<Option<_>>()?,
        ..Definition::default()
    };
    for (name, value) in pairs(entry("index_definition")?)? {
        match name.strip_prefix(b"default_").unwrap_or(&name) {
            b"key_type" => definition.options.extend(["ON".into(), word(value)?]),
            b"prefixes" => definition.options.extend(counted_arguments("PREFIX", words(value)?)),
            option @ (b"filter" | b"language" | b"language_field" | b"score" | b"score_field" | b"payload_field") => {
                definition.options.extend([option.to_ascii_uppercase().into(), word(value)?]);
            }
            // INDEXALL does not affect search results, so it is dropped.
            b"indexes_all" => {}
            _ => return None,
        }
    }
    if let Some(stop_words) = entry("stopwords_list") {
        definition.options.extend(counted_arguments("STOPWORDS", words(stop_words)?));
    }
    for (word, groups) in pairs(synonyms)? {
        for group in words(groups)? {
            definition.synonyms.entry(group).or_default().push(word.clone());
        }
    }
    Some(definition.commands())
}

fn attribute(reply: &Reply) -> Option<Vec<Bytes>> {
    let mut rest = words(reply)?.into_iter();
    let mut named = |name: &str| rest.next().filter(|found| found == name).and_then(|_| rest.next());
    let mut words = vec![named("identifier")?, "AS".into(), named("attribute")?, named("type")?];
    let algorithm = if words[3] == "VECTOR" { Some(named("algorithm")?) } else { None };
    let (mut flags, mut parameters) = (0, Vec::new());
    while let Some(word) = rest.next() {
        if let Some((flag, _)) = field::OPTIONS.iter().find(|(_, option)| word == option) {
            flags |= flag;
            continue;
        }
        match &word[..] {
            b"data_type" if algorithm.is_some() => parameters.extend(["TYPE".into(), rest.next()?]),
            // Other vector parameters are passed on unchecked: FT.CREATE rejects unknown ones.
            _ if algorithm.is_some() => parameters.extend([word, rest.next()?]),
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
        words.extend(counted_arguments(algorithm, parameters));
    }
    words.extend(field_options(flags));
    Some(words)
}

fn word(reply: &Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(text) | Reply::Status(text) => Some(text.clone()),
        Reply::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}

fn items(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}

fn words(reply: &Reply) -> Option<Vec<Bytes>> {
    items(reply)?.iter().map(word).collect()
}

fn pairs(reply: &Reply) -> Option<Vec<(Bytes, &Reply)>> {
    items(reply)?.chunks(2).map(|pair| Some((word(&pair[0])?, pair.get(1)?))).collect()
}
