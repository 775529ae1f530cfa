//! `dstore convert`: translates the configuration or the users of a Redis.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use dstore_acl::Users;
use dstore_client::outcome::Outcome;
use dstore_config::RedisConf;
use dstore_config::terminal::say;

/// The arguments of `dstore convert`.
#[derive(Args)]
pub struct Convert {
    /// The redis.conf of a Redis or Valkey; with --users, an ACL file or the output of ACL LIST
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Print users for KV.LOADUSERS, and name the commands that their rules allow in Redis 8 but not here
    #[arg(long)]
    users: bool,

    /// Accept that the output lacks directives, which its comments explain
    #[arg(long, conflicts_with = "users")]
    skip_directives: bool,

    /// Accept that the users lack commands which their categories allow in Redis 8
    #[arg(long, requires = "users")]
    skip_commands: bool,
}

impl Convert {
    /// Prints the translation.
    ///
    /// # Errors
    ///
    /// If the file cannot be read or is invalid.
    pub fn run(self) -> anyhow::Result<Outcome> {
        if self.users {
            return self.print_users();
        }
        let (conf, mut outcome) = (RedisConf::read(&self.file)?, Outcome::complete());
        say(&conf.toml());
        let left_out = Vec::from_iter(conf.left_out());
        if !left_out.is_empty() {
            let what = format!(
                "the output lacks these directives, or parts of them, as its comments say: {}",
                left_out.join(", ")
            );
            outcome.lacks_unless_accepted(what, "--skip-directives", self.skip_directives);
        }
        Ok(outcome)
    }

    /// Prints the users. The outcome lacks the commands that they have only in Redis.
    fn print_users(&self) -> anyhow::Result<Outcome> {
        let path = self.file.display();
        let text = std::fs::read(&self.file).with_context(|| format!("cannot read {path}"))?;
        let users = Users::parse(&text)
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("{path} is not a valid ACL file"))?;
        ensure!(users.iter().next().is_some(), "{path} has no users");
        let (mut lines, mut outcome) = (Vec::new(), Outcome::complete());
        for user in users.iter() {
            let name = user.name().escape_ascii();
            let lost = Vec::from_iter(user.commands_only_in_redis().map(|spec| spec.full_name));
            if !lost.is_empty() {
                let rules = lost.join(" +");
                let what = format!(
                    "user {name}: its categories allow less here than in Redis 8. Add what it needs of +{rules}"
                );
                outcome.lacks_unless_accepted(what, "--skip-commands", self.skip_commands);
            }
            lines.extend(user.line());
            lines.push(b'\n');
        }
        // Names and patterns must keep their bytes, which `say` would escape.
        std::io::stdout().write_all(&lines).context("cannot print the users")?;
        Ok(outcome)
    }
}
