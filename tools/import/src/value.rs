//! [`PendingRdbValue`]: copies one value of any size from its encoded form into the cluster.

use std::path::Path;

use dstore_rdb::{FileReader, Kind};
use dstore_transfer::command::{Command, Key};
pub(crate) use dstore_transfer::encoded::RdbFeeder;
use dstore_transfer::encoded::{Conversion, EncodedValue, ValueConverter, ValueForm};
use dstore_transfer::links::UNSELECTED_SOURCE_MESSAGE;

use crate::applier::{CHECKPOINT_KEY, TransactionApplier};
use crate::counts::SkipReason;
use crate::deadlines::ExpiryPostponer;
use crate::progress::DoubtKind;

/// A value whose encoded or decoded size reaches this limit is created by ordinary write commands instead of one RESTORE.
const LARGE_VALUE_BYTES_MIN: usize = 4 << 20;

/// A sink for the commands that build a large value.
pub(crate) trait LargeValueSink {
    /// Returns the object through which the import writes to the cluster. It also provides the cluster's size limits and the
    /// `ImportReport`.
    fn applier(&self) -> &TransactionApplier;

    /// Accepts the next of the commands that build the large value. The command's first argument is the key.
    fn put(&mut self, command: Command) -> anyhow::Result<()>;

    /// Reports that the value, or the rest of it, cannot be copied.
    fn refuse(&mut self, key: &Key, why: &str);
}

impl LargeValueSink for TransactionApplier {
    fn applier(&self) -> &TransactionApplier {
        self
    }

    fn put(&mut self, command: Command) -> anyhow::Result<()> {
        TransactionApplier::queue_command(self, command)
    }

    fn refuse(&mut self, key: &Key, why: &str) {
        self.report().record_refused_command(&key.build_command("RESTORE", &[]), why);
    }
}

/// The key and metadata of the next value in an RDB, before its content is read.
pub(crate) struct PendingRdbValue<'a> {
    pub(crate) key: &'a Key,
    pub(crate) deadline_ms: Option<i64>,
    /// The RDB version of the value's encoding.
    pub(crate) version: u16,
    pub(crate) kind: Kind,
    pub(crate) deadlines: &'a ExpiryPostponer,
    pub(crate) directory: &'a Path,
}

impl PendingRdbValue<'_> {
    /// Reads the value from `reader`, which must be set to retain the value's raw bytes. For a small value, returns a RESTORE command. For
    /// a large value, sends the commands that build it to `output` instead. Reports what the RDB holds about the key and the cluster lacks.
    pub(crate) fn convert_to_write_commands(
        &self,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        let value = &mut EncodedValue { version: self.version, kind: self.kind, reader, feed };
        let command = match self.convert(value, output)? {
            ValueForm::Payload(payload) => Some(self.restore_command(payload, output.applier().value_bytes_max())?),
            ValueForm::Pieces => {
                if let Some(ms) = self.deadline_to_write() {
                    output.put(self.key.build_command("PEXPIREAT", &[ms.to_string().as_bytes()]))?;
                }
                None
            }
            ValueForm::Empty => {
                output.applier().report().record_skipped_key(SkipReason::Empty);
                None
            }
            ValueForm::Refused(why) => {
                output.refuse(self.key, &why);
                None
            }
        };
        for omission in reader.omissions() {
            output
                .applier()
                .report()
                .report_uncopied_data(&format!("{}: the cluster cannot keep {omission}", self.key));
        }
        Ok(command)
    }

    fn convert(&self, value: &mut EncodedValue<'_, '_>, output: &mut dyn LargeValueSink) -> anyhow::Result<ValueForm> {
        if self.key.database == 0 && self.key.name == CHECKPOINT_KEY {
            return value.skip("the import uses this key itself".to_owned()).map(ValueForm::Refused);
        }
        let value_bytes_max = output.applier().value_bytes_max();
        let converter = ValueConverter {
            key: self.key,
            directory: self.directory,
            string_bytes_max: output.applier().string_bytes_max(),
            value_bytes_max,
            large_bytes: LARGE_VALUE_BYTES_MIN.min(value_bytes_max / 2),
            member_deadline: &|ms| self.deadlines.field_deadline_to_write(ms),
        };
        let Conversion { form, changes_silently, fed_by } =
            converter.convert(value, &mut |command| output.put(command))?;
        let applier = output.applier();
        if changes_silently {
            applier.report().record_silently_changing_key();
        }
        if fed_by.is_some_and(|name| !applier.selection().at_destination().selects(self.key.database, &name)) {
            applier.report().record_doubt(DoubtKind::Outdated, UNSELECTED_SOURCE_MESSAGE);
        }
        Ok(form)
    }

    fn deadline_to_write(&self) -> Option<i64> {
        self.deadline_ms.map(|ms| self.deadlines.key_deadline_to_write(ms))
    }

    fn restore_command(&self, payload: Vec<u8>, bytes_max: usize) -> anyhow::Result<Command> {
        let payload = self.deadlines.postpone_dump_field_deadlines(&payload, bytes_max)?.unwrap_or(payload);
        let mut command =
            self.key.build_command("RESTORE", &[self.deadline_to_write().unwrap_or(0).to_string().as_bytes()]);
        command.args.extend([payload.into(), "REPLACE".into(), "ABSTTL".into()]);
        Ok(command)
    }
}
