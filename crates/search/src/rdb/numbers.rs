//! The constants of Redis's RDB encoding of indexes. In a list of names, a name's position is its encoded value.

pub(super) const INDEX_ENCODING_VERSION: u16 = 23;
pub(super) const DICTIONARY_ENCODING_VERSION: u16 = 1;
pub(super) const AUX_BEFORE_KEYS: u64 = 1;
pub(super) const AUX_AFTER_KEYS: u64 = 2;

pub(super) const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german greek hindi hungarian \
    italian indonesian irish lithuanian nepali norwegian portuguese romanian russian spanish swedish tamil turkish armenian serbian yiddish";
pub(super) const VECTOR_ELEMENT_TYPES: &str = "FLOAT32 FLOAT64 BFLOAT16 FLOAT16";
pub(super) const DISTANCE_METRICS: &str = "L2 IP COSINE";
pub(super) const COORDINATE_SYSTEMS: &str = "FLAT SPHERICAL";
/// The field types. A type is encoded as `1 << position`.
pub(super) const FIELD_TYPES: &str = "TEXT NUMERIC GEO TAG VECTOR GEOSHAPE";

pub(super) const FLAT_ALGORITHM_CODE: u64 = 0;
pub(super) const HNSW_ALGORITHM_CODES: [u64; 3] = [2, 1, 0];
pub(super) const DEFAULT_TAG_FLAGS: u64 = 6;
pub(super) const CASE_SENSITIVE_TAG_FLAGS: u64 = 7;

/// The flags of an index.
pub(super) mod index {
    pub(crate) const STORES_TERM_OFFSETS: u64 = 1;
    pub(crate) const STORES_FIELD_MASKS: u64 = 1 << 1;
    pub(crate) const HAS_CUSTOM_STOP_WORDS: u64 = 1 << 3;
    pub(crate) const STORES_FREQUENCIES: u64 = 1 << 4;
    pub(crate) const STORES_HIGHLIGHT_OFFSETS: u64 = 1 << 6;
    pub(crate) const MANY_TEXT_FIELDS: u64 = 1 << 7;
    pub(crate) const HAS_SYNONYMS: u64 = 1 << 8;
    pub(crate) const TEMPORARY: u64 = 1 << 9;
    pub(crate) const HAS_PHONETIC_FIELD: u64 = 1 << 10;
    pub(crate) const HAS_FIELD_ALIAS: u64 = 1 << 14;
    pub(crate) const HAS_VECTOR_FIELD: u64 = 1 << 15;
    pub(crate) const HAS_SUFFIX_TRIE: u64 = 1 << 16;
    pub(crate) const HAS_GEOSHAPE_FIELD: u64 = 1 << 18;
    /// Set if any TEXT or TAG field of the index lacks INDEXEMPTY.
    pub(crate) const HAS_FIELD_WITHOUT_INDEXEMPTY: u64 = 1 << 19;
    /// All index flags that the import accepts: the flags above, plus ASYNC (bit 11) and SKIPINITIALSCAN (bit 12). These two can be
    /// ignored, because Redis indexes all keys of an RDB file even when they are set.
    pub(crate) const KNOWN_FLAGS: u64 = 0b1101_1101_1111_1101_1011;
}

/// The flags of a field.
pub(super) mod field {
    pub(crate) const SORTABLE: u64 = 1;
    pub(crate) const NOSTEM: u64 = 1 << 1;
    pub(crate) const NOINDEX: u64 = 1 << 2;
    pub(crate) const PHONETIC: u64 = 1 << 3;
    pub(crate) const UNF: u64 = 1 << 5;
    pub(crate) const WITHSUFFIXTRIE: u64 = 1 << 6;
    pub(crate) const INDEXEMPTY: u64 = 1 << 8;
    pub(crate) const INDEXMISSING: u64 = 1 << 9;

    /// Pairs each RDB field flag with its FT.CREATE option, in the order that FT.CREATE requires. An RDB file records that a field is
    /// PHONETIC, but not in which language.
    pub(crate) const FLAG_KEYWORDS: [(u64, &str); 8] = [
        (NOSTEM, "NOSTEM"),
        (PHONETIC, "PHONETIC dm:en"),
        (WITHSUFFIXTRIE, "WITHSUFFIXTRIE"),
        (INDEXEMPTY, "INDEXEMPTY"),
        (INDEXMISSING, "INDEXMISSING"),
        (SORTABLE, "SORTABLE"),
        (UNF, "UNF"),
        (NOINDEX, "NOINDEX"),
    ];
}
