//! [`Suite`]: the tables that one run measures, and the bound of their mean.

use anyhow::{Context, bail};
use dstore_bench::options;

use super::table::{self, Dataset};

/// See the [module](self).
pub(super) struct Suite {
    pub(super) datasets: Vec<Dataset>,
    /// The bound of the geometric mean of all factors.
    pub(super) mean_bound: f64,
    /// The default name of the picture's file.
    pub(super) picture: &'static str,
}

impl Suite {
    /// The commands of Redis without modules.
    pub(super) fn core() -> Suite {
        Suite { datasets: table::datasets(include_str!("rows.txt")), mean_bound: 1.75, picture: "commands.svg" }
    }

    /// JSON, search, suggestions and vector sets.
    pub(super) fn modules() -> Suite {
        let tables = [
            include_str!("modules/json.txt"),
            include_str!("modules/search.txt"),
            include_str!("modules/vectors.txt"),
            include_str!("modules/sketches.txt"),
            include_str!("modules/time_series.txt"),
            include_str!("modules/growth.txt"),
            include_str!("modules/extremes.txt"),
        ];
        let datasets = tables.into_iter().flat_map(table::datasets).collect();
        Suite { datasets, mean_bound: 1.0, picture: "commands-modules.svg" }
    }

    /// The suite that `SUITE` names. The file `TABLE` replaces its rows.
    pub(super) fn from_options() -> anyhow::Result<Suite> {
        let mut suite = match options::text("SUITE").as_deref() {
            None | Some("core") => Suite::core(),
            Some("modules") => Suite::modules(),
            Some(other) => bail!("SUITE must be `core` or `modules`, not `{other}`"),
        };
        if let Some(path) = options::text("TABLE") {
            suite.datasets = table::datasets(std::fs::read_to_string(&path).context(path)?.leak());
        }
        Ok(suite)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dstore_resp::CommandSpec;

    use super::*;
    use crate::commands::table::Row;

    /// Transfers of vector sets, time series and streams; administration and debugging; and the change feed, to which Redis has no counterpart.
    const EXEMPT_COMMANDS: &str = "kv.vdump kv.vrestore kv.tsbackfill kv.tsdump kv.tsmerge kv.tsrestore kv.tsunlist kv.xmerge kv.receipt script function kv.setting kv.user kv.stamp kv.lastid pfdebug pfselftest kv.watch";

    fn rows() -> Vec<Row> {
        [Suite::core(), Suite::modules()]
            .into_iter()
            .flat_map(|suite| suite.datasets)
            .flat_map(|dataset| dataset.rows)
            .collect()
    }

    fn needs_row(spec: &CommandSpec) -> bool {
        let is_exempt = EXEMPT_COMMANDS.split(' ').any(|name| spec.full_name.split('|').next() == Some(name));
        spec.is_evaluated() && !spec.is_container() && spec.name() != "help" && !is_exempt
    }

    #[test]
    fn every_command_that_touches_data_has_a_row() {
        let mut missing =
            BTreeSet::from_iter(CommandSpec::all().iter().filter(|spec| needs_row(spec)).map(|spec| spec.full_name));
        for command in rows().iter().flat_map(|row| &row.ours.commands) {
            let mut words = command.text.split(' ').map(str::as_bytes);
            let spec = CommandSpec::lookup(words.next().unwrap()).expect(command.text);
            let spec = if spec.is_container() { spec.subcommand(words.next().unwrap()).unwrap() } else { spec };
            missing.remove(spec.full_name);
            if command.cursor_index.is_some() {
                missing.remove("ft.cursor");
            }
        }
        assert!(missing.is_empty(), "add rows to a table in commands/ for {missing:?}");
    }

    #[test]
    fn rows_have_distinct_names_by_which_they_are_chosen() {
        let rows = rows();
        assert_eq!(BTreeSet::from_iter(rows.iter().map(|row| &row.name)).len(), rows.len());
        let row = rows.iter().find(|row| row.name == "sunionstore.set.100k").unwrap();
        assert!(["sunion", ".set", ".100k", ".set.100k"].iter().all(|word| row.matches(word)));
        assert!(!["set", ".10"].iter().any(|word| row.matches(word)));
    }

    #[test]
    fn the_core_and_vector_sets_need_no_oracle() {
        assert!(!Suite::core().datasets.iter().any(|dataset| dataset.needs_oracle));
        for dataset in Suite::modules().datasets {
            let name = &dataset.rows[0].name;
            assert_eq!(dataset.needs_oracle, !name.contains(".vset"), "{name}");
        }
    }
}
