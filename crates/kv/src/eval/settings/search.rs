//! The cluster-wide settings of search, under their names in CONFIG and in FT.CONFIG.

use crate::eval::settings::tuning::NumberForm;

pub(crate) const DEFAULT_DIALECT: &str = "search-default-dialect";
pub(crate) const DEFAULT_SCORER: &str = "search-default-scorer";
pub(crate) const MIN_PREFIX: &str = "search-min-prefix";
pub(crate) const MAX_SEARCH_RESULTS: &str = "search-max-search-results";
pub(crate) const MAX_AGGREGATE_RESULTS: &str = "search-max-aggregate-results";
pub(crate) const TANH_FACTOR: &str = "search-bm25std-tanh-factor";
const MAX_EXPANSIONS: &str = "search-max-prefix-expansions";

/// The value of a limit that is turned off.
pub(crate) const UNLIMITED: &str = "-1";
/// A record that exists once any setting other than the dialect is stored. Without it, a search skips their lookups.
pub(crate) const CONFIGURED_MARKER: &str = "search-is-configured";

/// The definition of one setting.
pub(crate) struct SearchSetting {
    /// The name in CONFIG.
    pub(crate) name: &'static str,
    /// The name in FT.CONFIG.
    pub(crate) option: &'static str,
    /// The name under which the value is stored. It differs from `name` for an alias.
    pub(crate) record: &'static str,
    pub(crate) default: &'static str,
    /// The text of FT.CONFIG HELP.
    pub(crate) description: &'static str,
    values: Values,
}

/// The values that a setting accepts.
enum Values {
    Integer(i64, i64),
    /// A count, or [`UNLIMITED`].
    Limit,
    /// One of these space-separated words, in any case.
    Choice(&'static str),
    /// `yes` or `no`, which FT.CONFIG calls `true` and `false`.
    Boolean,
    /// Only the default.
    Fixed,
}

const COUNT: Values = Values::Integer(0, i64::MAX);
const POSITIVE: Values = Values::Integer(1, i64::MAX);
const THREADS: Values = Values::Integer(0, 8192);
const SCORERS: Values =
    Values::Choice("BM25STD BM25STD.NORM BM25STD.TANH BM25 TFIDF TFIDF.DOCNORM DISMAX DOCSCORE HAMMING");

/// A setting that is stored, but has no effect.
const fn ignored(name: &'static str, option: &'static str, default: &'static str, values: Values) -> SearchSetting {
    SearchSetting { name, option, record: name, default, description: "Stored, but has no effect", values }
}

/// A setting that accepts only its default.
const fn fixed(name: &'static str, option: &'static str, default: &'static str) -> SearchSetting {
    setting(name, option, default, Values::Fixed, "Only this value is supported")
}

const fn setting(
    name: &'static str,
    option: &'static str,
    default: &'static str,
    values: Values,
    description: &'static str,
) -> SearchSetting {
    SearchSetting { name, option, record: name, default, description, values }
}

pub(crate) const SEARCH_SETTINGS: &[SearchSetting] = &[
    setting(DEFAULT_DIALECT, "DEFAULT_DIALECT", "1", Values::Integer(1, 4), "The dialect of a query without DIALECT"),
    setting(DEFAULT_SCORER, "DEFAULT_SCORER", "BM25STD", SCORERS, "The scorer of a query without SCORER"),
    setting(TANH_FACTOR, "BM25STD_TANH_FACTOR", "4", Values::Integer(1, 10_000), "The divisor in BM25STD.TANH"),
    setting(MIN_PREFIX, "MINPREFIX", "2", POSITIVE, "The minimum length of a prefix, suffix or infix"),
    setting(MAX_SEARCH_RESULTS, "MAXSEARCHRESULTS", "1000000", Values::Limit, "The maximum LIMIT of FT.SEARCH"),
    setting(
        MAX_AGGREGATE_RESULTS,
        "MAXAGGREGATERESULTS",
        UNLIMITED,
        Values::Limit,
        "The maximum LIMIT of FT.AGGREGATE",
    ),
    // These settings change answers in Redis, and another value would not take effect here.
    fixed("search-cursor-max-idle", "CURSOR_MAX_IDLE", "300000"),
    fixed("search-cursor-read-size", "CURSOR_READ_SIZE", "1000"),
    fixed("search-index-cursor-limit", "INDEX_CURSOR_LIMIT", "1024"),
    fixed("search-min-phonetic-term-len", "MIN_PHONETIC_TERM_LEN", "3"),
    fixed("search-min-stem-len", "MINSTEMLEN", "4"),
    fixed("search-multi-text-slop", "MULTI_TEXT_SLOP", "100"),
    fixed("search-ext-load", "EXTLOAD", ""),
    fixed("search-friso-ini", "FRISOINI", ""),
    fixed("search-_numeric-compress", "_NUMERIC_COMPRESS", "no"),
    fixed("search-_print-profile-clock", "_PRINT_PROFILE_CLOCK", "yes"),
    // These settings say when Redis cuts a result short. Results are always complete here.
    ignored(MAX_EXPANSIONS, "MAXPREFIXEXPANSIONS", "200", POSITIVE),
    SearchSetting { record: MAX_EXPANSIONS, ..ignored("search-max-expansions", "MAXEXPANSIONS", "200", POSITIVE) },
    ignored("search-on-oom", "ON_OOM", "fail", Values::Choice("return fail ignore")),
    ignored("search-on-timeout", "ON_TIMEOUT", "fail", Values::Choice("return fail")),
    ignored("search-timeout", "TIMEOUT", "0", COUNT),
    // No feature needs to be enabled here.
    ignored("search-enable-unstable-features", "ENABLE_UNSTABLE_FEATURES", "no", Values::Boolean),
    // These settings tune parts of Redis that do not exist here.
    ignored("search-bg-index-sleep-gap", "BG_INDEX_SLEEP_GAP", "100", POSITIVE),
    ignored("search-concurrent-write-mode", "CONCURRENT_WRITE_MODE", "no", Values::Boolean),
    ignored("search-conn-per-shard", "CONN_PER_SHARD", "0", COUNT),
    ignored("search-cursor-reply-threshold", "CURSOR_REPLY_THRESHOLD", "1", POSITIVE),
    ignored("search-fork-gc-clean-numeric-empty-nodes", "_FORK_GC_CLEAN_NUMERIC_EMPTY_NODES", "yes", Values::Boolean),
    ignored("search-fork-gc-clean-threshold", "FORK_GC_CLEAN_THRESHOLD", "100", COUNT),
    ignored("search-fork-gc-retry-interval", "FORK_GC_RETRY_INTERVAL", "5", POSITIVE),
    ignored("search-fork-gc-run-interval", "FORK_GC_RUN_INTERVAL", "30", POSITIVE),
    ignored("search-fork-gc-sleep-before-exit", "FORKGC_SLEEP_BEFORE_EXIT", "0", COUNT),
    ignored("search-gc-scan-size", "GCSCANSIZE", "100", POSITIVE),
    ignored("search-indexer-yield-every-ops", "INDEXER_YIELD_EVERY_OPS", "1000", POSITIVE),
    ignored("search-max-doctablesize", "MAXDOCTABLESIZE", "1000000", POSITIVE),
    ignored("search-min-operation-workers", "MIN_OPERATION_WORKERS", "4", THREADS),
    ignored("search-no-gc", "NOGC", "no", Values::Boolean),
    ignored("search-no-mem-pools", "NO_MEM_POOLS", "no", Values::Boolean),
    ignored("search-partial-indexed-docs", "PARTIAL_INDEXED_DOCS", "no", Values::Boolean),
    ignored("search-raw-docid-encoding", "RAW_DOCID_ENCODING", "no", Values::Boolean),
    ignored("search-threads", "SEARCH_THREADS", "20", POSITIVE),
    ignored("search-tiered-hnsw-buffer-limit", "TIERED_HNSW_BUFFER_LIMIT", "1024", COUNT),
    ignored("search-topology-validation-timeout", "TOPOLOGY_VALIDATION_TIMEOUT", "30000", COUNT),
    ignored("search-union-iterator-heap", "UNION_ITERATOR_HEAP", "20", POSITIVE),
    ignored("search-vss-max-resize", "VSS_MAX_RESIZE", "0", COUNT),
    ignored("search-workers", "WORKERS", "0", THREADS),
    ignored("search-workers-priority-bias-threshold", "WORKERS_PRIORITY_BIAS_THRESHOLD", "1", COUNT),
    ignored("search-_free-resource-on-thread", "_FREE_RESOURCE_ON_THREAD", "yes", Values::Boolean),
    ignored("search-_numeric-ranges-parents", "_NUMERIC_RANGES_PARENTS", "0", Values::Integer(0, 2)),
    ignored(
        "search-_prioritize-intersect-union-children",
        "_PRIORITIZE_INTERSECT_UNION_CHILDREN",
        "no",
        Values::Boolean,
    ),
];

impl SearchSetting {
    /// Looks up a setting by its name in CONFIG.
    pub(crate) fn named(name: &str) -> Option<&'static SearchSetting> {
        SEARCH_SETTINGS.iter().find(|setting| setting.name == name)
    }

    /// Validates a value, and returns its canonical form.
    pub(crate) fn parse(&self, value: &[u8]) -> Result<String, String> {
        // Clients in Python may send a whole number as a float.
        let digits = value.strip_suffix(b".0").unwrap_or(value);
        let integer = |min, max| NumberForm::Integer(min, max).parse(digits).map(|number| number.to_string());
        let boolean = match value.to_ascii_lowercase().as_slice() {
            b"yes" | b"true" => Some("yes"),
            b"no" | b"false" => Some("no"),
            _ => None,
        };
        match self.values {
            Values::Integer(min, max) => integer(min, max),
            Values::Limit if value.eq_ignore_ascii_case(b"unlimited") => Ok(UNLIMITED.to_owned()),
            Values::Limit => integer(-1, i64::MAX),
            Values::Choice(words) => match words.split(' ').find(|word| value.eq_ignore_ascii_case(word.as_bytes())) {
                Some(word) => Ok(word.to_owned()),
                None => Err(format!("argument(s) must be one of the following: {}", words.replace(' ', ", "))),
            },
            Values::Boolean => boolean.map(str::to_owned).ok_or_else(|| "argument must be 'yes' or 'no'".to_owned()),
            Values::Fixed if digits == self.default.as_bytes() || boolean == Some(self.default) => {
                Ok(self.default.to_owned())
            }
            Values::Fixed => Err(format!("only the value '{}' is supported for {}", self.default, self.option)),
        }
    }
}
