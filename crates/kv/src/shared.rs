//! [`Shared`]: cluster-wide persistent settings. They are stored as records of the range, so every leader has them.

use std::sync::Arc;

use dstore_acl::Users;
use dstore_storage::layout::library::{Table, key};

use crate::error::ViewError;
use crate::events::Events;
use crate::policy::Policy;
use crate::users;
use crate::view::View;

/// The cluster-wide settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shared {
    /// `notify-keyspace-events`
    pub events: Events,
    /// `maxmemory`: approximate limit for the size of all keys; 0 for no limit besides the disks.
    pub data_bytes_max: u64,
    /// `maxmemory-policy`: what to do at the limit.
    pub policy: Policy,
    /// `acl-pubsub-default`: whether new users may use all channels.
    pub all_channels: bool,
    /// The users, except `default` as long as nobody has changed it.
    pub users: Arc<Users>,
    /// How often users were changed.
    pub user_changes: u64,
}

impl Shared {
    /// The names of these settings in Redis.
    pub const NAMES: [&str; 4] = ["notify-keyspace-events", "maxmemory", "maxmemory-policy", "acl-pubsub-default"];

    /// Reads the stored settings. `before` are those of the last time.
    ///
    /// # Errors
    /// If the view fails.
    pub fn read(before: &Shared, view: &dyn View) -> Result<Shared, ViewError> {
        let mut shared = Shared::default();
        for name in Shared::NAMES {
            if let Some(value) = view.get(&key(Table::Settings, name.as_bytes()))? {
                // A value from a later version may be invalid here: ignore it.
                let _ = shared.set(name, &value);
            }
        }
        shared.user_changes = users::changes(view)?;
        shared.users = match shared.user_changes == before.user_changes {
            true => before.users.clone(),
            false => Arc::new(users::read(&before.users, view)?),
        };
        Ok(shared)
    }

    /// Changes a setting. None if there is no such setting; an error if the value is invalid.
    pub fn set(&mut self, name: &str, value: &[u8]) -> Option<Result<(), &'static str>> {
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
            "maxmemory-policy" => Some(match Policy::named(value) {
                Some(policy) => {
                    self.policy = policy;
                    Ok(())
                }
                None => Err(
                    "argument(s) must be one of the following: volatile-lru, volatile-lfu, volatile-random, volatile-ttl, \
                     allkeys-lru, allkeys-lfu, allkeys-random, noeviction",
                ),
            }),
            "acl-pubsub-default" => Some(match value.to_ascii_lowercase().as_slice() {
                word @ (b"allchannels" | b"resetchannels") => {
                    self.all_channels = word == b"allchannels";
                    Ok(())
                }
                _ => Err("argument(s) must be one of the following: allchannels, resetchannels"),
            }),
            _ => None,
        }
    }

    /// All settings with their values, for CONFIG GET.
    pub fn list(&self) -> [(&'static str, String); 4] {
        [
            ("notify-keyspace-events", self.events.text()),
            ("maxmemory", self.data_bytes_max.to_string()),
            ("maxmemory-policy", self.policy.name().to_owned()),
            ("acl-pubsub-default", if self.all_channels { "allchannels" } else { "resetchannels" }.to_owned()),
        ]
    }
}

/// Parses a size as Redis does: `100`, `100mb`, `1g`.
pub fn parse_bytes(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let number: u64 = std::str::from_utf8(&text[..digits]).ok()?.parse().ok()?;
    let unit = match text[digits..].to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    number.checked_mul(unit)
}
