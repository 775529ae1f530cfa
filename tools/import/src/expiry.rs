//! [`ExpiryRestorer`]: resets the expiry times that the import has postponed to their original values. The module `deadlines` explains why
//! they are postponed.

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp_client::reply::{parse_integer, parse_string};
use dstore_resp_client::{Client, Connection, Target};
use dstore_transfer::command::Key;
use dstore_transfer::scan::KeyspaceScan;
use dstore_transfer::{ValueType, member_expiry};

use crate::applier::TransactionApplier;
use crate::deadlines::{PostponedExpiryKinds, original_deadline_ms};
use crate::progress::{ImportOperator, ImportPhase};

/// Scans the target cluster, and puts back the real expiry times that the import had shifted into the far future. Running it twice is
/// harmless.
pub(crate) struct ExpiryRestorer {
    cluster: Connection,
    scan: KeyspaceScan,
    postponed: PostponedExpiryKinds,
    keys: u64,
}

/// Resets all expiry times that the import has postponed to their original values. No key may be renamed meanwhile, or the scan could miss
/// it.
pub(crate) fn restore_postponed_expiries(
    target: &Target,
    postponed: PostponedExpiryKinds,
    applier: &mut TransactionApplier,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<()> {
    let mut restorer = ExpiryRestorer::new(target, postponed, applier);
    while restorer.restore_next_scan_page(applier, operator)? {}
    Ok(())
}

impl ExpiryRestorer {
    pub(crate) fn new(
        target: &Target,
        postponed: PostponedExpiryKinds,
        applier: &TransactionApplier,
    ) -> ExpiryRestorer {
        ExpiryRestorer {
            cluster: Connection::to_cluster(target),
            scan: applier.scan_of_selected_keys(),
            postponed,
            keys: 0,
        }
    }

    /// Scans the next page of the cluster's keys, and resets the expiry times that the import has postponed to their original values.
    /// Returns false once no keys are left to scan.
    pub(crate) fn restore_next_scan_page(
        &mut self,
        applier: &mut TransactionApplier,
        operator: &mut dyn ImportOperator,
    ) -> anyhow::Result<bool> {
        if self.postponed == PostponedExpiryKinds::Nothing {
            return Ok(false);
        }
        applier.flush()?;
        operator.show(&ImportPhase::RestoringDeadlines { keys: self.keys });
        let Some((database, names)) = self.scan.next_key_page(&mut self.cluster)? else { return Ok(false) };
        self.keys += names.len() as u64;
        let refused = applier.report().refused_commands().count;
        let has_fields = self.postponed == PostponedExpiryKinds::KeysAndFields;
        let found = self.cluster.run_with_retries(database, |client| read_key_expiries(client, &names, has_fields))?;
        for (name, (deadline_ms, may_have_fields)) in names.into_iter().zip(found) {
            let key = Key { database, name };
            if may_have_fields {
                let sink = &mut |command| applier.queue_command(command);
                member_expiry::emit_changes(&mut self.cluster, &key, original_deadline_ms, sink)?;
            }
            if let Some(ms) = original_deadline_ms(deadline_ms) {
                applier.queue_command(key.build_command("PEXPIREAT", &[ms.to_string().as_bytes(), b"XX"]))?;
            }
        }
        applier.flush()?;
        ensure!(applier.report().refused_commands().count == refused, "the cluster refuses to restore deadlines");
        Ok(true)
    }
}

/// Reads each key's expiry time, and whether the key may be a hash with expiring fields.
fn read_key_expiries(client: &mut Client, names: &[Bytes], has_fields: bool) -> anyhow::Result<Vec<(i64, bool)>> {
    names.iter().for_each(|name| client.queue_command(&[&b"PEXPIRETIME"[..], name]));
    let mut found =
        names.iter().map(|_| Ok((parse_integer(&client.read_reply()?)?, false))).collect::<anyhow::Result<Vec<_>>>()?;
    if has_fields {
        names.iter().for_each(|name| client.queue_command(&[&b"TYPE"[..], name]));
        for (_, may_have_fields) in &mut found {
            *may_have_fields =
                ValueType::named(&parse_string(&client.read_reply()?)?).is_some_and(|it| it.has_expiring_members);
        }
    }
    Ok(found)
}
