//! [`CommandFile`]: a list of commands in an anonymous temporary file.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use anyhow::Context;

use crate::command::Command;

/// A list of commands that is spilled to disk: written once, and then read in order.
pub struct CommandFile {
    file: BufWriter<File>,
    count: u64,
}

/// A file that is deleted when it is closed.
pub fn create_scratch_file(directory: &Path) -> anyhow::Result<File> {
    tempfile::tempfile_in(directory).with_context(|| format!("cannot write to {}", directory.display()))
}

impl CommandFile {
    /// Creates an empty list with its file in `directory`.
    pub fn new(directory: &Path) -> anyhow::Result<CommandFile> {
        Ok(CommandFile { file: BufWriter::new(create_scratch_file(directory)?), count: 0 })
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

    /// Returns a second handle to the list, which must be completely written. Both handles share one file offset, so only one of them may
    /// be read at a time.
    pub fn try_clone_handle(&mut self) -> io::Result<CommandFile> {
        self.file.flush()?;
        Ok(CommandFile { file: BufWriter::new(self.file.get_ref().try_clone()?), count: self.count })
    }

    /// Reads the commands back in the order in which they were pushed.
    pub fn read(self) -> io::Result<impl Iterator<Item = io::Result<Command>>> {
        let mut file = BufReader::new(self.file.into_inner()?);
        file.rewind()?;
        Ok((0..self.count).map(move |_| {
            let mut command = Command { database: read_u64_le(&mut file)?, args: Vec::new(), change: None };
            for _ in 0..read_u64_le(&mut file)? {
                let mut arg = vec![0; read_u64_le(&mut file)? as usize];
                file.read_exact(&mut arg)?;
                command.args.push(arg.into());
            }
            Ok(command)
        }))
    }
}

fn read_u64_le(file: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
