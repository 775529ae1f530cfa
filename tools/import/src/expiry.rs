//! [`ExpiryRestorer`]: resets the expiry times that the import has postponed to their original values. The module `deadlines` explains why they are
//! postponed.

use anyhow::ensure;
use bytes::Bytes;
use dstore_transfer::command::Key;
use dstore_transfer::pages::PageReader;
use dstore_transfer::reply::{array, integer, string};
use dstore_transfer::types::hash::field_expiry_command;

use crate::applier::Applier;
use crate::client::Client;
use crate::connection::{Connection, Scan};
use crate::deadlines::{Postponed, real};
use crate::progress::{Operator, Progress};
use crate::target::Target;

/// A scan of the cluster that restores postponed expiry times. It is idempotent.
pub(crate) struct ExpiryRestorer {
    cluster: Connection,
    scan: Scan,
    postponed: Postponed,
    keys: u64,
}

/// Resets all expiry times that the import has postponed to their original values. No key may be renamed meanwhile, or the scan could miss it.
pub(crate) fn restore_all(
    target: &Target,
    postponed: Postponed,
    applier: &mut Applier,
    operator: &mut dyn Operator,
) -> anyhow::Result<()> {
    let mut restorer = ExpiryRestorer::new(target, postponed);
    while restorer.step(applier, operator)? {}
    Ok(())
}

impl ExpiryRestorer {
    pub(crate) fn new(target: &Target, postponed: Postponed) -> ExpiryRestorer {
        ExpiryRestorer { cluster: Connection::to_cluster(target), scan: Scan::of_cluster(), postponed, keys: 0 }
    }

    /// Restores the expiry times in the next page of the scan. False when the scan is complete.
    pub(crate) fn step(&mut self, applier: &mut Applier, operator: &mut dyn Operator) -> anyhow::Result<bool> {
        if self.postponed == Postponed::Nothing {
            return Ok(false);
        }
        applier.flush()?;
        operator.show(&Progress::RestoringDeadlines { keys: self.keys });
        let Some((database, names)) = self.scan.next(&mut self.cluster)? else { return Ok(false) };
        self.keys += names.len() as u64;
        let refused = applier.report().refused().count;
        let has_fields = self.postponed == Postponed::KeysAndFields;
        let found = self.cluster.run(database, |client| inspect(client, &names, has_fields))?;
        for (name, (deadline_ms, may_have_fields)) in names.into_iter().zip(found) {
            let key = Key { database, name };
            if may_have_fields {
                self.restore_fields(&key, applier)?;
            }
            if let Some(ms) = real(deadline_ms) {
                applier.put(key.command("PEXPIREAT", &[ms.to_string().as_bytes(), b"XX"]))?;
            }
        }
        applier.flush()?;
        ensure!(applier.report().refused().count == refused, "the cluster refuses to restore deadlines");
        Ok(true)
    }

    fn restore_fields(&mut self, key: &Key, applier: &mut Applier) -> anyhow::Result<()> {
        let mut pages = PageReader::new(&mut self.cluster, key);
        while let Some(pairs) = pages.scan("HSCAN")? {
            let deadlines = pages.call(&field_expiry_command(key, &pairs))?;
            for (pair, deadline_ms) in pairs.chunks(2).zip(array(&deadlines)?) {
                if let Some(ms) = real(integer(deadline_ms)?) {
                    applier.put(
                        key.command("HPEXPIREAT", &[ms.to_string().as_bytes(), b"XX", b"FIELDS", b"1", &pair[0]]),
                    )?;
                }
            }
        }
        Ok(())
    }
}

/// Reads each key's expiry time, and whether the key may be a hash with expiring fields.
fn inspect(client: &mut Client, names: &[Bytes], has_fields: bool) -> anyhow::Result<Vec<(i64, bool)>> {
    names.iter().for_each(|name| client.put(&[&b"PEXPIRETIME"[..], name]));
    let mut found =
        names.iter().map(|_| Ok((integer(&client.reply()?)?, false))).collect::<anyhow::Result<Vec<_>>>()?;
    if has_fields {
        names.iter().for_each(|name| client.put(&[&b"TYPE"[..], name]));
        for (_, is_hash) in &mut found {
            *is_hash = string(&client.reply()?)? == "hash";
        }
    }
    Ok(found)
}
