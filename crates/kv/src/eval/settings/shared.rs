//! [`Shared`]: cluster-wide persistent settings. They are stored as records of the range, so every leader has them.

use std::collections::BTreeMap;
use std::sync::Arc;

use dstore_acl::Users;
use dstore_resp::{DATABASES, DatabaseCount};
use dstore_storage::layout::library::{Table, catalog, key};

use crate::eval::error::ViewError;
use crate::eval::events::Events;
use crate::eval::settings::policy::Policy;
use crate::eval::settings::quota::{DatabaseQuotas, Quota};
use crate::eval::settings::replaced_passwords::ReplacedPasswords;
use crate::eval::settings::search::{CONFIGURED_MARKER, DEFAULT_DIALECT, SEARCH_SETTINGS, SearchSetting};
use crate::eval::settings::time_series::TimeSeriesDefaults;
use crate::eval::settings::tuning::{NumberForm, Tuning, parse_bytes};
use crate::eval::settings::users;
use crate::eval::view::View;

/// The greatest length of `order-by-key`.
const ORDER_BYTES_MAX: usize = 4096;

/// The cluster-wide settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shared {
    /// `notify-keyspace-events`
    pub events: Events,
    /// `maxmemory`: the limit for the databases without a quota of their own; 0 for no limit besides the disks.
    pub data_bytes_max: u64,
    /// `maxmemory-policy`: what to do at the limit.
    pub policy: Policy,
    /// `databases`. It never falls, so no key can be left in a database that does not exist.
    pub databases: DatabaseCount,
    /// `maxmemory-db`
    pub database_quotas: DatabaseQuotas,
    /// `acl-pubsub-default`: whether new users may use all channels.
    pub all_channels: bool,
    /// The settings that replace [`Limits`](crate::Limits).
    pub tuning: Tuning,
    /// `protected-mode`, if it was set.
    pub protected_mode: Option<bool>,
    /// `order-by-key`: the users whose connections begin as after `KV.ORDER KEY`, separated by spaces; `*` for all.
    pub order_by_key: String,
    /// `cluster-commands no`: CLUSTER, ASKING, READONLY and READWRITE fail, as on a single Redis.
    pub refuses_cluster_commands: bool,
    /// The settings of search that were set, by the names of their records.
    pub search: BTreeMap<&'static str, String>,
    /// The settings for new time series.
    pub time_series: TimeSeriesDefaults,
    /// Whether there may be an index for search.
    pub has_indexes: bool,
    /// The passwords that `default` has lost.
    pub replaced_passwords: ReplacedPasswords,
    /// The users, except `default` as long as nobody has changed it.
    pub users: Arc<Users>,
    /// How often users were changed.
    pub user_changes: u64,
}

impl Shared {
    /// The names of the settings of [`Shared::list`].
    const BASIC_NAMES: [&str; 5] =
        ["notify-keyspace-events", "maxmemory", "maxmemory-policy", "acl-pubsub-default", Shared::CLUSTER_COMMANDS];

    /// The name of the opposite of [`Shared::refuses_cluster_commands`].
    pub const CLUSTER_COMMANDS: &str = "cluster-commands";

    /// The name of [`Shared::databases`].
    pub const DATABASES: &str = "databases";

    /// The record that CONFIG SET has removed the password of `default`. Only nodes of 0.2.0 read it.
    pub(crate) const REMOVED_PASSWORD: &str = "removed-password";

    /// Reads the stored settings. `before` are those of the last time.
    ///
    /// # Errors
    /// If the view fails.
    pub fn read(before: &Shared, view: &dyn View) -> Result<Shared, ViewError> {
        let mut shared = Shared::default();
        let is_search_configured = view.get(&key(Table::Settings, CONFIGURED_MARKER.as_bytes()))?.is_some();
        let search = SEARCH_SETTINGS.iter().map(|setting| setting.record);
        let search = search.filter(|name| is_search_configured || *name == DEFAULT_DIALECT);
        // `maxmemory-db` depends on the number of databases.
        let others = ["protected-mode", Shared::DATABASES, "maxmemory-db", "order-by-key"]
            .into_iter()
            .chain(TimeSeriesDefaults::NAMES);
        for name in Shared::BASIC_NAMES.into_iter().chain(Tuning::names()).chain(others).chain(search) {
            if let Some(value) = view.get(&key(Table::Settings, name.as_bytes()))? {
                // A value from a later version may be invalid here: ignore it.
                let _ = shared.set(name, &value);
            }
        }
        shared.replaced_passwords = ReplacedPasswords::read(view)?;
        shared.has_indexes = view.get(&catalog::COUNT_KEY)?.is_some();
        shared.user_changes = users::changes(view)?;
        shared.users = match (shared.user_changes, shared.databases) == (before.user_changes, before.databases) {
            true => before.users.clone(),
            false => Arc::new(users::read(&before.users, shared.databases, view)?),
        };
        Ok(shared)
    }

    /// Whether a view has the same quotas.
    ///
    /// # Errors
    /// If the view fails.
    pub fn has_quotas_of(&self, view: &dyn View) -> Result<bool, ViewError> {
        let mut stored = Shared::default();
        for name in ["maxmemory", "maxmemory-policy", Shared::DATABASES, "maxmemory-db"] {
            if let Some(value) = view.get(&key(Table::Settings, name.as_bytes()))? {
                let _ = stored.set(name, &value);
            }
        }
        Ok(stored.quotas().eq(self.quotas()))
    }

    /// Changes a setting. None if there is no such setting; an error if the value is invalid.
    pub fn set(&mut self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        if let Some(setting) = SearchSetting::named(name) {
            return Some(setting.parse(value).map(|value| _ = self.search.insert(setting.record, value)));
        }
        match name {
            Shared::DATABASES => Some(self.raise_databases(value)),
            "maxmemory-db" => {
                Some(DatabaseQuotas::parse(value, self.databases).map(|quotas| self.database_quotas = quotas))
            }
            "maxmemory-policy" => Some(
                Policy::named(value)
                    .map(|policy| self.policy = policy)
                    .ok_or_else(|| format!("argument(s) must be one of the following: {}", Policy::names())),
            ),
            _ if name.starts_with("ts-") => self.time_series.set(name, value),
            _ => self.tuning.set(name, value).or_else(|| Some(self.set_own(name, value)?.map_err(str::to_owned))),
        }
    }

    fn raise_databases(&mut self, value: &[u8]) -> Result<(), String> {
        let count = NumberForm::Integer(DATABASES.into(), DatabaseCount::MAX.get() as i64).parse(value)?;
        let count = DatabaseCount::up_to((count - 1) as u8);
        if count < self.databases {
            return Err(format!("the cluster has {} databases, and their number cannot fall", self.databases.get()));
        }
        self.databases = count;
        Ok(())
    }

    /// The quota that the databases without one of their own share.
    pub fn common_quota(&self) -> Quota {
        Quota {
            databases: self.database_quotas.others(self.databases),
            bytes_max: self.data_bytes_max,
            policy: self.policy,
        }
    }

    /// The quotas, with or without a limit. Each database is in exactly one.
    pub fn quotas(&self) -> impl Iterator<Item = Quota> {
        let common = Some(self.common_quota()).filter(|quota| !quota.databases.is_empty());
        self.database_quotas.all().iter().copied().chain(common)
    }

    /// The quota of a database.
    pub fn quota_of(&self, db: u8) -> Quota {
        let own = self.database_quotas.all().iter().find(|quota| quota.databases.has(db));
        own.copied().unwrap_or_else(|| self.common_quota())
    }

    /// Whether any database has a limit.
    #[inline]
    pub fn has_limit(&self) -> bool {
        self.data_bytes_max > 0 || self.database_quotas.all().iter().any(|quota| quota.bytes_max > 0)
    }

    /// Whether nodes record the uses of keys. That takes some time for each command, so only a cache pays for it.
    pub fn records_uses(&self) -> bool {
        self.has_limit() || self.quotas().any(|quota| quota.policy.looks_at_use())
    }

    fn set_own(&mut self, name: &str, value: &[u8]) -> Option<Result<(), &'static str>> {
        match name {
            "notify-keyspace-events" => Some(match Events::parse(value) {
                Some(events) => {
                    self.events = events;
                    Ok(())
                }
                None => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'."),
            }),
            "maxmemory" => Some(match parse_bytes(value) {
                Some(bytes) => {
                    self.data_bytes_max = bytes;
                    Ok(())
                }
                None => Err("argument must be a memory value"),
            }),
            "acl-pubsub-default" => Some(match value.to_ascii_lowercase().as_slice() {
                word @ (b"allchannels" | b"resetchannels") => {
                    self.all_channels = word == b"allchannels";
                    Ok(())
                }
                _ => Err("argument(s) must be one of the following: allchannels, resetchannels"),
            }),
            "order-by-key" => Some(match std::str::from_utf8(value) {
                Ok(names) if names.len() <= ORDER_BYTES_MAX => {
                    self.order_by_key = Vec::from_iter(names.split_ascii_whitespace()).join(" ");
                    Ok(())
                }
                _ => Err("argument must be * or names of users, and at most 4096 bytes"),
            }),
            "protected-mode" => Some(parse_yes_or_no(value).map(|is_on| self.protected_mode = Some(is_on))),
            Shared::CLUSTER_COMMANDS => {
                Some(parse_yes_or_no(value).map(|is_on| self.refuses_cluster_commands = !is_on))
            }
            _ => None,
        }
    }

    /// The value of a setting of search, by its name in CONFIG. Empty for an unknown name.
    pub fn search_setting(&self, name: &str) -> &str {
        SearchSetting::named(name)
            .map_or("", |setting| self.search.get(setting.record).map_or(setting.default, String::as_str))
    }

    /// The name in CONFIG of a setting of search, by its name in FT.CONFIG and in the arguments of `loadmodule`.
    pub fn search_setting_name(option: &str) -> Option<&'static str> {
        SEARCH_SETTINGS.iter().find(|setting| setting.option.eq_ignore_ascii_case(option)).map(|setting| setting.name)
    }

    /// All settings of search with their values, for CONFIG GET.
    pub fn list_search_settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        SEARCH_SETTINGS.iter().map(|setting| (setting.name, self.search_setting(setting.name).to_owned()))
    }

    /// The settings of all modules with their values, for CONFIG GET.
    pub fn list_module_settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.list_search_settings().chain(self.time_series.list())
    }

    /// The basic settings with their values, for CONFIG GET.
    pub fn list(&self) -> [(&'static str, String); 5] {
        [
            ("notify-keyspace-events", self.events.text()),
            ("maxmemory", self.data_bytes_max.to_string()),
            ("maxmemory-policy", self.policy.name().to_owned()),
            ("acl-pubsub-default", if self.all_channels { "allchannels" } else { "resetchannels" }.to_owned()),
            (Shared::CLUSTER_COMMANDS, if self.refuses_cluster_commands { "no" } else { "yes" }.to_owned()),
        ]
    }
}

fn parse_yes_or_no(value: &[u8]) -> Result<bool, &'static str> {
    match value.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err("argument must be 'yes' or 'no'"),
    }
}
