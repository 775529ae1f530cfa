//! The bit sets of the command table: command flags, access categories, key flags and traits. Each bit has a name;
//! `COMMAND INFO` prints the names of the first three in the order in which Redis does.

/// Declares a bit set whose bits have names. They are printed in the order of declaration.
macro_rules! bit_set {
    ($(#[$doc:meta])* $type:ident { $($(#[$bit_doc:meta])* $bit:ident = $name:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub struct $type(u32);

        impl $type {
            bit_set!(@bits $type 0; $($(#[$bit_doc])* $bit,)*);

            /// No bit set.
            pub const NONE: $type = $type(0);

            const NAMES: &'static [&'static str] = &[$($name),*];

            /// The union of both sets.
            pub const fn with(self, other: $type) -> $type {
                $type(self.0 | other.0)
            }

            /// Whether every bit of `other` is set.
            pub const fn has(self, other: $type) -> bool {
                self.0 & other.0 == other.0
            }

            /// The names of the bits that are set, in Redis's order.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                Self::NAMES.iter().enumerate().filter(move |(bit, _)| self.0 & (1 << bit) != 0).map(|(_, name)| *name)
            }
        }

        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_list().entries(self.names()).finish()
            }
        }
    };
    (@bits $type:ident $n:expr; $(#[$bit_doc:meta])* $bit:ident, $($rest:tt)*) => {
        $(#[$bit_doc])*
        pub const $bit: $type = $type(1 << ($n));
        bit_set!(@bits $type $n + 1; $($rest)*);
    };
    (@bits $type:ident $n:expr;) => {};
}

bit_set! {
    /// What a command does and where it may run, with the names that Redis uses.
    CommandFlags {
        /// May change data.
        WRITE = "write",
        /// Reads data without changing it.
        READONLY = "readonly",
        /// May increase the memory used: refused when space runs out.
        DENYOOM = "denyoom",
        /// Administrative command.
        ADMIN = "admin",
        /// Publish/subscribe.
        PUBSUB = "pubsub",
        /// Not allowed in scripts.
        NOSCRIPT = "noscript",
        /// May block.
        BLOCKING = "blocking",
        /// Allowed while data is still being loaded.
        LOADING = "loading",
        /// Allowed on a node whose data may be stale.
        STALE = "stale",
        /// Not shown by MONITOR.
        SKIP_MONITOR = "skip_monitor",
        /// Not recorded in the slow log.
        SKIP_SLOWLOG = "skip_slowlog",
        /// Implies ASKING in Redis Cluster.
        ASKING = "asking",
        /// Constant or logarithmic time.
        FAST = "fast",
        /// Allowed before the connection has authenticated.
        NO_AUTH = "no_auth",
        /// May replicate a change although it is a read.
        MAY_REPLICATE = "may_replicate",
        /// Its keys are optional.
        NO_MANDATORY_KEYS = "no_mandatory_keys",
        /// Not allowed while a replica of Redis loads data in the background.
        NO_ASYNC_LOADING = "no_async_loading",
        /// Not inside MULTI.
        NO_MULTI = "no_multi",
        /// The positions of its keys depend on its arguments.
        MOVABLE_KEYS = "movablekeys",
        /// Allowed while a script blocks the server.
        ALLOW_BUSY = "allow_busy",
    }
}

bit_set! {
    /// Access-control categories. `read`, `write`, `admin`, `fast`, `slow`, `pubsub`, `blocking` and `dangerous` follow
    /// from the [`CommandFlags`]; the others are given in the table.
    Categories {
        /// Works on keys of any type.
        KEYSPACE = "@keyspace",
        /// Reads data.
        READ = "@read",
        /// Changes data.
        WRITE = "@write",
        /// Works on sets.
        SET = "@set",
        /// Works on sorted sets.
        SORTEDSET = "@sortedset",
        /// Works on lists.
        LIST = "@list",
        /// Works on hashes.
        HASH = "@hash",
        /// Works on strings.
        STRING = "@string",
        /// Works on arrays.
        ARRAY = "@array",
        /// Works on strings as bitmaps.
        BITMAP = "@bitmap",
        /// Works on HyperLogLogs.
        HYPERLOGLOG = "@hyperloglog",
        /// Works on geographic positions.
        GEO = "@geo",
        /// Works on streams.
        STREAM = "@stream",
        /// Publish/subscribe.
        PUBSUB = "@pubsub",
        /// Administrative command.
        ADMIN = "@admin",
        /// Constant or logarithmic time.
        FAST = "@fast",
        /// Not constant or logarithmic time.
        SLOW = "@slow",
        /// May block.
        BLOCKING = "@blocking",
        /// Can damage data or service.
        DANGEROUS = "@dangerous",
        /// Works on the connection itself.
        CONNECTION = "@connection",
        /// Part of MULTI/EXEC.
        TRANSACTION = "@transaction",
        /// Works on scripts and functions.
        SCRIPTING = "@scripting",
        /// Works on JSON documents.
        JSON = "@json",
        /// Works on indexes.
        SEARCH = "@search",
        /// Works on Bloom filters.
        BLOOM = "@bloom",
        /// Works on cuckoo filters.
        CUCKOO = "@cuckoo",
        /// Works on count-min sketches.
        CMS = "@cms",
        /// Works on top-k sketches.
        TOPK = "@topk",
        /// Works on t-digests.
        TDIGEST = "@tdigest",
        /// Works on time series.
        TIMESERIES = "@timeseries",
    }
}

bit_set! {
    /// What a command does to a key.
    KeyFlags {
        /// Reads the key.
        RO = "RO",
        /// Reads and changes the key.
        RW = "RW",
        /// Overwrites the key without reading it.
        OW = "OW",
        /// Removes the key.
        RM = "RM",
        /// Returns information about the value to the client.
        ACCESS = "access",
        /// Changes the value.
        UPDATE = "update",
        /// Adds to the value, and never removes from it.
        INSERT = "insert",
        /// Deletes the value.
        DELETE = "delete",
        /// Not a key, but routed like one in Redis Cluster.
        NOT_KEY = "not_key",
        /// The flags depend on the other arguments.
        VARIABLE_FLAGS = "variable_flags",
    }
}

bit_set! {
    /// Traits of a command that a node needs and Redis has no flag for. `COMMAND` does not print them.
    Traits {
        /// Only removes data: allowed even when there is no room for other writes.
        REMOVES = "removes",
        /// Iterates over many keys.
        WALKS = "walks",
        /// Changes how its connection is served: MULTI does not queue it.
        CONTROLS = "controls",
        /// May change data, although Redis does not flag it as a write.
        MAY_WRITE = "may_write",
        /// Publishes to the channel that its first argument names.
        PUBLISHES = "publishes",
        /// Subscribes to the channels or patterns that its arguments name.
        SUBSCRIBES = "subscribes",
        /// Compares names with a pattern among its arguments.
        MATCHES = "matches",
        /// Reads keys that it does not name: those in a span. See `CommandSpec::span_ends`.
        SPANS = "spans",
        /// A rule that names the command grants it, even without the rights of `CommandSpec::needed_rights`.
        GRANTED_BY_NAME = "granted_by_name",
    }
}

impl Categories {
    /// Finds a category by its name without `@`, ignoring case.
    pub fn named(name: &[u8]) -> Option<Categories> {
        let bit = Categories::NAMES.iter().position(|known| known.as_bytes()[1..].eq_ignore_ascii_case(name))?;
        Some(Categories(1 << bit))
    }

    /// The names of all categories, without `@`, in Redis's order.
    pub fn all_names() -> impl Iterator<Item = &'static str> {
        Categories::NAMES.iter().map(|name| &name[1..])
    }
}
