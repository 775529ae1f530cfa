//! The arguments of FT.ADD and the reply of FT.GET, which Redis has deprecated.

use bytes::Bytes;
use dstore_resp::Reply;

use crate::arguments::{Arguments, uppercase_keyword};
use crate::budget::ScopedBudget;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Content, Documents};
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValues, IndexingOutcome};
use crate::numbers::parse_float;
use crate::schema::{DocumentType, FieldLocator};
use crate::tokenizer::Language;

/// The parsed arguments of FT.ADD.
#[derive(Debug, Default)]
pub struct AddArguments {
    /// REPLACE: an existing document may be overwritten.
    pub replaces: bool,
    /// PARTIAL: the hash keeps its other fields.
    pub is_partial: bool,
    /// NOCREATE: the document must exist already.
    pub must_exist: bool,
    /// The hash's field-value pairs, including the fields that store the score, language and payload.
    pub fields: Vec<[Bytes; 2]>,
}

impl AddArguments {
    /// Parses the arguments of FT.ADD that follow the document's key.
    ///
    /// # Errors
    ///
    /// If an argument is invalid, or if the index has no field to store the given score, language or payload.
    pub fn parse(index: &IndexDefinition, args: &[Bytes]) -> Result<AddArguments, Error> {
        if index.document_type() != DocumentType::Hash {
            return refuse("FT.ADD needs an index of hashes");
        }
        let (mut args, mut addition, options) = (Arguments::new(args), AddArguments::default(), &index.options);
        let score = args.next_value().map_err(|bad| bad.for_option("FT.ADD"))?;
        match parse_float(score) {
            Some(number) if number as f32 == options.score && options.score_field.is_none() => {}
            Some(0.0..=1.0) => addition.store_option_as_hash_field("SCORE", options.score_field.as_ref(), score)?,
            Some(_) => return refuse("Score must be between 0 and 1"),
            None => return refuse("Could not parse document score"),
        }
        while !args.accept("FIELDS") {
            let Some(word) = args.next() else { return refuse("No field list found") };
            let option = uppercase_keyword(word);
            let mut value = || args.next_value().map_err(|bad| bad.for_option(&option));
            match option.as_str() {
                "REPLACE" => addition.replaces = true,
                "PARTIAL" => addition.is_partial = true,
                "NOCREATE" => addition.must_exist = true,
                "PAYLOAD" => addition.store_option_as_hash_field(&option, options.payload_field.as_ref(), value()?)?,
                "LANGUAGE" => {
                    let name = value()?;
                    if Language::parse(name, "Unsupported language")? != options.language
                        || options.language_field.is_some()
                    {
                        addition.store_option_as_hash_field(&option, options.language_field.as_ref(), name)?;
                    }
                }
                "IF" => return unsupported("IF is not supported: use WATCH or a script"),
                _ => return refuse(format!("Unknown keyword `{}` provided", excerpt(word))),
            }
        }
        let (pairs @ [_, ..], []) = args.rest().as_chunks() else {
            return refuse("Fields must be specified in FIELD VALUE pairs");
        };
        addition.fields.splice(..0, pairs.iter().cloned());
        Ok(addition)
    }

    fn store_option_as_hash_field(
        &mut self,
        option: &str,
        field: Option<&FieldLocator>,
        value: &Bytes,
    ) -> Result<(), Error> {
        let Some(field) = field else { return refuse(format!("This {option} needs an index with {option}_FIELD")) };
        self.fields.push([field.identifier.clone(), value.clone()]);
        Ok(())
    }
}

/// Runs FT.GET: returns the fields and values of a hash, or null if the key is not in the index. For an indexed JSON document, the reply is
/// an empty array.
///
/// # Errors
///
/// If the work or memory budget runs out.
pub fn get_indexed_document(index: &IndexDefinition, key: &[u8], documents: &dyn Documents) -> Result<Reply, Error> {
    let (mut reply, mut is_indexed) = (Reply::Null, false);
    documents.load(key, &mut |document| {
        is_indexed = matches!(
            FieldValues::extract_within_limits(index, document, &ScopedBudget::new(documents))?,
            IndexingOutcome::Indexed(_)
        );
        Ok(())
    })?;
    if !is_indexed {
        return Ok(reply);
    }
    let mut all = FieldsToLoad::default();
    all.add_whole_hash();
    documents.load_fields(key, &all, &mut |document| {
        let pairs = if let Content::Hash(pairs) = document.content { pairs } else { &[] };
        let mut fields = Vec::new();
        for (name, value) in pairs.iter().filter(|(name, _)| !index.options.is_hidden_field(name)) {
            documents.hold(name.len() + value.len() + 2 * size_of::<Reply>())?;
            fields.extend([name, value].map(|text| Reply::Bulk(text.clone())));
        }
        reply = Reply::Array(fields);
        Ok(())
    })?;
    Ok(reply)
}
