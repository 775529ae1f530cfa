//! [`CommandFile`]: a list of commands that spills to disk.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use dstore_storage::scratch::{DiskScratch, ScratchQueue};

use crate::command::Command;

/// A list of commands that is read in order. A clone is cheap.
#[derive(Clone)]
pub struct CommandFile {
    file: ScratchQueue,
    count: u64,
}

/// Creates an empty queue that spills to `directory`.
pub fn create_queue(directory: &Path) -> anyhow::Result<ScratchQueue> {
    let storage = Arc::new(DiskScratch::new(directory.to_owned(), 0));
    ScratchQueue::new(storage).with_context(|| format!("cannot write to {}", directory.display()))
}

impl CommandFile {
    /// Creates an empty list with its file in `directory`.
    pub fn new(directory: &Path) -> anyhow::Result<CommandFile> {
        Ok(CommandFile { file: create_queue(directory)?, count: 0 })
    }

    /// The number of commands in the list.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Appends a command's database number and arguments to the file. The `change` field is not stored.
    pub fn push(&mut self, command: &Command) -> io::Result<()> {
        self.count += 1;
        self.file.write_all(&command.database.to_le_bytes())?;
        self.file.write_all(&(command.args.len() as u64).to_le_bytes())?;
        command.args.iter().try_for_each(|arg| {
            self.file.write_all(&(arg.len() as u64).to_le_bytes())?;
            self.file.write_all(arg)
        })
    }

    /// Reads the commands back in the order in which they were pushed.
    pub fn read(self) -> impl Iterator<Item = io::Result<Command>> {
        let CommandFile { mut file, count } = self;
        (0..count).map(move |_| {
            let mut command = Command { database: read_u64_le(&mut file)?, args: Vec::new(), change: None };
            for _ in 0..read_u64_le(&mut file)? {
                let mut arg = vec![0; read_u64_le(&mut file)? as usize];
                file.read_exact(&mut arg)?;
                command.args.push(arg.into());
            }
            Ok(command)
        })
    }

    /// The same in batches, each with the one database of its commands. A batch ends once it has reached one of the limits.
    pub fn read_batches(
        self,
        commands_max: usize,
        bytes_max: usize,
    ) -> impl Iterator<Item = io::Result<(u64, Vec<Command>)>> {
        let mut commands = self.read().peekable();
        std::iter::from_fn(move || {
            Some(commands.next()?.map(|first| {
                let (database, mut bytes) = (first.database, first.memory_bytes());
                let mut batch = vec![first];
                while batch.len() < commands_max
                    && bytes < bytes_max
                    && let Some(Ok(next)) =
                        commands.next_if(|next| next.as_ref().is_ok_and(|next| next.database == database))
                {
                    bytes += next.memory_bytes();
                    batch.push(next);
                }
                (database, batch)
            }))
        })
    }
}

fn read_u64_le(file: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
