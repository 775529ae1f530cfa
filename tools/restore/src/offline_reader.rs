//! [`OfflineReader`]: reads values from stored records without a node, for an undo and a history. It runs a node's own commands, so it knows
//! no layout.

use std::ops::ControlFlow;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use dstore_kv::{Traversal, View};
use dstore_resp::{CommandSpec, Reply};
use dstore_storage::layout::Stamp;
use dstore_transfer::old_value::{BackupReader, CollectionExtras, ElementSink};

use crate::restore::with_read_context;

/// Records, and the time that commands on them take for the present.
pub(crate) struct OfflineReader<V> {
    pub(crate) view: V,
    pub(crate) at: Stamp,
}

impl<V: View> BackupReader for OfflineReader<V> {
    fn call(&self, database: u64, args: &[Bytes]) -> anyhow::Result<Reply> {
        let spec = CommandSpec::find(args).context("there is no such command")?;
        let outcome = with_read_context(&self.view, database.try_into()?, self.at, |view, context| {
            dstore_kv::evaluate(spec, args, view, context)
        })?;
        match outcome.reply {
            Reply::Error(text) => bail!("key {} cannot be read: {}", args[1].escape_ascii(), text.escape_ascii()),
            reply => Ok(reply),
        }
    }

    fn each_element(&self, database: u64, name: &[u8], sink: &mut ElementSink<'_>) -> anyhow::Result<CollectionExtras> {
        let mut taken = Ok(());
        let walked = with_read_context(&self.view, database.try_into()?, self.at, |view, context| {
            dstore_kv::each_element(name, view, context, &mut |element| {
                taken = sink(element);
                if taken.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        })?;
        taken?;
        match walked {
            Traversal::Complete(extras) => Ok(extras),
            Traversal::Stopped => bail!("key {} cannot be read", name.escape_ascii()),
        }
    }
}
