//! [`ModuleSettings`]: the settings of search, time series and sketches in a `redis.conf`.
//!
//! Redis 8 has directives for them, and earlier versions take them as arguments of `loadmodule`. An unknown argument may be a password,
//! so no note repeats the words behind it.

use std::collections::{BTreeMap, BTreeSet};

use dstore_kv::{Shared, TimeSeriesDefaults};

use super::redis_directives::Directives;

/// The names of the modules' directives begin with these.
const PREFIXES: [&str; 4] = ["search-", "ts-", "bf-", "cf-"];

/// Finds the name in CONFIG for an argument of one module.
type SettingName = fn(&str) -> Option<&'static str>;

/// The modules that are built in, by a part of their files' names.
const MODULES: [(&str, SettingName); 4] = [
    ("search", Shared::search_setting_name),
    ("timeseries", time_series_setting_name),
    ("bloom", sketch_setting_name),
    ("json", |_| None),
];

/// The settings whose arguments have no value.
const FLAGS: [&str; 3] = ["search-no-gc", "search-no-mem-pools", "search-concurrent-write-mode"];

fn time_series_setting_name(argument: &str) -> Option<&'static str> {
    let name = format!("ts-{}", argument.replace('_', "-"));
    TimeSeriesDefaults::NAMES.into_iter().find(|known| known.eq_ignore_ascii_case(&name))
}

fn sketch_setting_name(argument: &str) -> Option<&'static str> {
    match &*argument.to_ascii_uppercase() {
        "ERROR_RATE" => Some("bf-error-rate"),
        "INITIAL_SIZE" => Some("bf-initial-size"),
        "CF_MAX_EXPANSIONS" => Some("cf-max-expansions"),
        _ => None,
    }
}

/// What becomes of the modules' settings.
#[derive(Default)]
pub(super) struct ModuleSettings {
    /// The values that CONFIG SET accepts, by their names.
    pub(super) values: BTreeMap<String, String>,
    /// A line for each module or setting that has no effect here.
    pub(super) notes: Vec<String>,
    /// The directives behind `values` and `notes`. A node's file holds neither.
    pub(super) left_out: BTreeSet<String>,
}

impl ModuleSettings {
    /// Takes `loadmodule`, and the directives of modules that the cluster has as settings.
    pub(super) fn translate(directives: &mut Directives) -> ModuleSettings {
        let is_setting = |name: &&str| {
            PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && Shared::default().set(name, b"").is_some()
        };
        let names = Vec::from_iter(directives.names().filter(is_setting).map(str::to_owned));
        let mut settings = ModuleSettings::default();
        for name in &names {
            if let Some(value) = directives.take_text(name) {
                settings.add(name, name, value);
                settings.left_out.insert(name.clone());
            }
        }
        for args in directives.take_all("loadmodule") {
            if let [path, args @ ..] = &args[..] {
                settings.add_module(path.rsplit('/').next().unwrap_or(path), args, &names);
            }
        }
        settings
    }

    /// Translates one `loadmodule`. `directives` names the settings that have a line of their own.
    fn add_module(&mut self, file: &str, args: &[String], directives: &[String]) {
        let module = MODULES.iter().find(|(part, _)| file.to_ascii_lowercase().contains(part));
        if module.is_none() || !args.is_empty() {
            self.left_out.insert("loadmodule".to_owned());
        }
        let Some((_, setting_name)) = module else {
            let why = "JSON, search, time series and Bloom's types are built in, and other modules cannot be loaded";
            return self.refuse(&format!("loadmodule {file}"), why);
        };
        let mut args = args.iter().peekable();
        while let Some(argument) = args.next() {
            let origin = format!("loadmodule {file} {argument}");
            let Some(name) = setting_name(argument) else {
                while args.next_if(|next| setting_name(next).is_none()).is_some() {}
                self.refuse(&format!("{origin} ..."), "The cluster has no such setting");
                continue;
            };
            let value = if FLAGS.contains(&name) { Some("yes".to_owned()) } else { args.next().cloned() };
            match value {
                None => self.refuse(&origin, "It has no value"),
                Some(_) if directives.iter().any(|directive| directive == name) => {
                    self.refuse(&origin, &format!("The file also has {name}"));
                }
                Some(value) => self.add(&origin, name, value),
            }
        }
    }

    fn add(&mut self, origin: &str, name: &str, value: String) {
        match Shared::default().set(name, value.as_bytes()) {
            Some(Err(why)) => self.refuse(origin, &why),
            _ => _ = self.values.insert(name.to_owned(), value),
        }
    }

    fn refuse(&mut self, origin: &str, why: &str) {
        self.notes.push(format!("{origin}: NOT in effect. {why}"));
    }
}
