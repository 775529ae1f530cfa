//! The form of a setting's row, and the code that is derived from the rows.

use std::fmt::Display;
use std::ops::RangeInclusive;

use anyhow::ensure;

/// Declares the settings of `dstore start`, one row each:
///
/// ```text
/// /// The text of `--help`.
/// #[arg(long, value_name = "N")]
/// clients_max: usize => usize, default 10_000, within 1..=65_000,
///     redis "maxclients", get config.node.clients_max, convert redis_values::count;
/// ```
///
/// | part | what it gives |
/// |---|---|
/// | `name: Type` | the flag, the key of the file, and their merging. A `PathBuf` may begin with `~` |
/// | `=> Type` | a field of `NodeConfig` with the effective value; needs `default` |
/// | `default`, `within` | the method `Settings::name`, which applies the default and checks the bounds |
/// | `limit field = value` | sets a field of `NodeLimits`, through which the core reads the setting. May be repeated |
/// | `redis` | Redis's name, for the next two parts |
/// | `get` | the value that CONFIG GET shows |
/// | `convert` | the function with which `dstore convert` translates the directive |
///
/// Only the first part is required. The line before the rows names the variables that `default`, `limit` and `get` may read.
macro_rules! settings {
    (
        |$given:ident: &Settings, $config:ident: &Config|
        $(
            $(#[$($attribute:tt)*])*
            $name:ident: $type:ty $(=> $effective:ty)?
            $(, default $default:expr $(, within $bounds:expr)?)?
            $(, limit $($limit:ident).+ = $limit_value:expr)*
            $(, redis $redis:literal $(, get $get:expr)? $(, convert $convert:expr)?)?;
        )*
    ) => {
        /// The settings as given by the user; `None` if absent.
        #[derive(clap::Args, Clone, Debug, Default, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct Settings {
            $($(#[$($attribute)*])* pub $name: Option<$type>,)*
        }

        impl Settings {
            $($(
                pub(super) fn $name(&self) -> anyhow::Result<$type> {
                    let $given = self;
                    let value = match &$given.$name {
                        Some(value) => Clone::clone(value),
                        None => $default,
                    };
                    $(super::row::check_bounds(stringify!($name), &value, $bounds)?;)?
                    Ok(value)
                }
            )?)*

            /// Takes each absent setting from `fallback`.
            fn merge(self, fallback: Settings) -> Settings {
                Settings { $($name: self.$name.or(fallback.$name),)* }
            }

            /// The given settings whose type is a path.
            fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
                let all = [$(&mut self.$name as &mut dyn std::any::Any,)*];
                all.into_iter().filter_map(|setting| setting.downcast_mut::<Option<PathBuf>>()?.as_mut())
            }
        }

        /// The effective values of the settings that need only a default and bounds. Sizes are in bytes.
        #[derive(Clone, Debug, PartialEq)]
        pub struct NodeConfig {
            $($(
                #[doc = concat!("The setting `", stringify!($name), "`, or its default.")]
                pub $name: $effective,
            )?)*
        }

        impl NodeConfig {
            pub(super) fn resolve(settings: &Settings) -> anyhow::Result<NodeConfig> {
                Ok(NodeConfig { $($($name: <$effective>::try_from(settings.$name()?)?,)?)* })
            }
        }

        impl Config {
            /// The core's default limits, with those that the rows set. The server adds the limits that depend on several settings.
            pub fn limits(&self) -> dstore_node::NodeLimits {
                let $config = self;
                let mut limits = dstore_node::NodeLimits::default();
                $($(limits.$($limit).+ = $limit_value;)*)*
                limits
            }

            /// The names and values with which CONFIG GET shows these settings.
            pub fn redis_settings(&self) -> Vec<(&'static str, String)> {
                let $config = self;
                vec![$($($(($redis, $get.to_string()),)?)?)*]
            }
        }

        /// The directives of Redis that become one setting each.
        pub(super) const CONVERSIONS: &[Conversion] =
            &[$($($(Conversion { key: stringify!($name), directive: $redis, convert: $convert },)?)?)*];
    };
}
pub(super) use settings;

/// Refuses a value that is outside the bounds of the setting `name`.
pub(super) fn check_bounds<T: Display + PartialOrd>(
    name: &str,
    value: &T,
    bounds: RangeInclusive<T>,
) -> anyhow::Result<()> {
    ensure!(bounds.contains(value), "{name} is {value}; it must be between {} and {}", bounds.start(), bounds.end());
    Ok(())
}
