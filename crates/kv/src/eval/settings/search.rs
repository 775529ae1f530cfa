//! The cluster-wide settings of search, under their names in CONFIG and in FT.CONFIG.

use crate::eval::settings::tuning::NumberForm;

pub(crate) const DEFAULT_DIALECT: &str = "search-default-dialect";
pub(crate) const DEFAULT_SCORER: &str = "search-default-scorer";
pub(crate) const MIN_PREFIX: &str = "search-min-prefix";
pub(crate) const MAX_SEARCH_RESULTS: &str = "search-max-search-results";
pub(crate) const MAX_AGGREGATE_RESULTS: &str = "search-max-aggregate-results";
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
    values: Values,
}

/// The values that a setting accepts.
enum Values {
    Integer(i64, i64),
    /// A count, or [`UNLIMITED`].
    Limit,
    /// One of these space-separated words, in any case.
    Choice(&'static str),
    /// Only the default.
    Fixed,
}

const COUNT: Values = Values::Integer(0, i64::MAX);
const POSITIVE: Values = Values::Integer(1, i64::MAX);
const THREADS: Values = Values::Integer(0, 8192);
const SCORERS: Values =
    Values::Choice("BM25STD BM25STD.NORM BM25STD.TANH BM25 TFIDF TFIDF.DOCNORM DISMAX DOCSCORE HAMMING");

const fn setting(name: &'static str, option: &'static str, default: &'static str, values: Values) -> SearchSetting {
    SearchSetting { name, option, record: name, default, values }
}

pub(crate) const SEARCH_SETTINGS: &[SearchSetting] = &[
    setting(DEFAULT_DIALECT, "DEFAULT_DIALECT", "1", Values::Integer(1, 4)),
    setting(DEFAULT_SCORER, "DEFAULT_SCORER", "BM25STD", SCORERS),
    setting(MIN_PREFIX, "MINPREFIX", "2", POSITIVE),
    setting(MAX_SEARCH_RESULTS, "MAXSEARCHRESULTS", "1000000", Values::Limit),
    setting(MAX_AGGREGATE_RESULTS, "MAXAGGREGATERESULTS", UNLIMITED, Values::Limit),
    // These settings have a meaning here, but another value would not take effect.
    setting("search-cursor-max-idle", "CURSOR_MAX_IDLE", "300000", Values::Fixed),
    setting("search-cursor-read-size", "CURSOR_READ_SIZE", "1000", Values::Fixed),
    setting("search-min-phonetic-term-len", "MIN_PHONETIC_TERM_LEN", "3", Values::Fixed),
    setting("search-min-stem-len", "MINSTEMLEN", "4", Values::Fixed),
    setting("search-multi-text-slop", "MULTI_TEXT_SLOP", "100", Values::Fixed),
    // These settings say when Redis cuts a result short. Results are always complete here.
    setting(MAX_EXPANSIONS, "MAXPREFIXEXPANSIONS", "200", POSITIVE),
    SearchSetting { record: MAX_EXPANSIONS, ..setting("search-max-expansions", "MAXEXPANSIONS", "200", POSITIVE) },
    setting("search-on-oom", "ON_OOM", "fail", Values::Choice("return fail ignore")),
    setting("search-on-timeout", "ON_TIMEOUT", "fail", Values::Choice("return fail")),
    setting("search-timeout", "TIMEOUT", "0", COUNT),
    // These settings tune parts of Redis that do not exist here.
    setting("search-conn-per-shard", "CONN_PER_SHARD", "0", COUNT),
    setting("search-cursor-reply-threshold", "CURSOR_REPLY_THRESHOLD", "1", POSITIVE),
    setting("search-fork-gc-clean-threshold", "FORK_GC_CLEAN_THRESHOLD", "100", COUNT),
    setting("search-fork-gc-retry-interval", "FORK_GC_RETRY_INTERVAL", "5", POSITIVE),
    setting("search-fork-gc-run-interval", "FORK_GC_RUN_INTERVAL", "30", POSITIVE),
    setting("search-fork-gc-sleep-before-exit", "FORKGC_SLEEP_BEFORE_EXIT", "0", COUNT),
    setting("search-min-operation-workers", "MIN_OPERATION_WORKERS", "4", THREADS),
    setting("search-topology-validation-timeout", "TOPOLOGY_VALIDATION_TIMEOUT", "30000", COUNT),
    setting("search-union-iterator-heap", "UNION_ITERATOR_HEAP", "20", POSITIVE),
    setting("search-vss-max-resize", "VSS_MAX_RESIZE", "0", COUNT),
    setting("search-workers", "WORKERS", "0", THREADS),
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
        match self.values {
            Values::Integer(min, max) => integer(min, max),
            Values::Limit if value.eq_ignore_ascii_case(b"unlimited") => Ok(UNLIMITED.to_owned()),
            Values::Limit => integer(-1, i64::MAX),
            Values::Choice(words) => match words.split(' ').find(|word| value.eq_ignore_ascii_case(word.as_bytes())) {
                Some(word) => Ok(word.to_owned()),
                None => Err(format!("argument(s) must be one of the following: {}", words.replace(' ', ", "))),
            },
            Values::Fixed if value == self.default.as_bytes() => Ok(self.default.to_owned()),
            Values::Fixed => Err("Not modifiable at runtime".to_owned()),
        }
    }
}
