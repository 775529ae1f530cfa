//! Resolves a path to the RDB and append-only files to import, and opens them.
//!
//! From Redis 7 on, an append-only file has several parts, and a manifest lists them. Naming any part imports them all.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b          b: the base, i: later commands, h: outdated
//! file appendonly.aof.2.incr.aof seq 2 type i
//! ```

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use dstore_resp::{CommandSpec, Decoded, Limits, RequestDecoder};
use flate2::bufread::GzDecoder;

const UTF8_BOM: &[u8] = b"\xEF\xBB\xBF";
const GZIP_MAGIC: &[u8] = b"\x1F\x8B";
/// The magic numbers of unsupported compression formats, and the command that unpacks each.
const UNSUPPORTED_COMPRESSIONS: [(&[u8], &str); 5] = [
    (b"\x28\xB5\x2F\xFD", "zstd -dc"),
    (b"\xFD7zXZ", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"\x04\x22\x4D\x18", "lz4 -dc"),
    (b"PK\x03\x04", "unzip -p"),
];
/// The AUX fields that mark an RDB as the preamble of an append-only file. They lie within its first `RDB_AUX_SCAN_BYTES_MAX` bytes.
const AOF_PREAMBLE_AUX_FIELDS: [&[u8]; 2] = [b"aof-base\xC0\x01", b"aof-preamble\xC0\x01"];
const RDB_AUX_SCAN_BYTES_MAX: u64 = 256;
/// Size limit of an AOF manifest, which normally has a few lines.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// How many bytes at the end of a file are searched for the RDB's end marker, which zero padding may follow. With longer padding, the
/// import treats the file as an RDB followed by AOF commands.
const RDB_END_PADDING_BYTES_MAX: u64 = 64 << 10;

/// A reader that decompresses a gzip file, which may consist of several concatenated gzip streams. Like `gzip`, it ignores zero padding
/// after the last stream.
struct Gunzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let packed = member.get_mut();
            while packed.fill_buf()?.first() == Some(&0) {
                packed.consume(1);
            }
            let has_more = !packed.fill_buf()?.is_empty();
            self.0 = self.0.take().filter(|_| has_more).map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

/// An open file to import. It contains an RDB, AOF commands, or an RDB followed by AOF commands.
pub(crate) struct InputFile {
    pub(crate) path: PathBuf,
    pub(crate) content: Box<dyn Read>,
    /// The length of the content, if it is known.
    pub(crate) bytes: Option<u64>,
    pub(crate) has_rdb: bool,
    pub(crate) may_have_commands: bool,
}

impl InputFile {
    /// Whether the file belongs to an AOF, because it starts with commands or its RDB is marked as an AOF preamble. Returns false for a
    /// plain RDB dump, even one read from standard input.
    pub(crate) fn is_aof_or_aof_preamble(&mut self) -> io::Result<bool> {
        let start = read_up_to(&mut self.content, RDB_AUX_SCAN_BYTES_MAX)?;
        let is_preamble =
            AOF_PREAMBLE_AUX_FIELDS.iter().any(|field| start.windows(field.len()).any(|bytes| bytes == *field));
        let rest = std::mem::replace(&mut self.content, Box::new(io::empty()));
        self.content = Box::new(Cursor::new(start).chain(rest));
        Ok(self.may_have_commands && (is_preamble || !self.has_rdb))
    }
}

/// Opens the RDB file, or all files of a multi-part AOF in order. The handles stay readable if the server replaces the files.
pub(crate) fn open_input_files(path: &Path) -> anyhow::Result<Vec<InputFile>> {
    let cannot_read = |path: &Path| format!("cannot read {}", path.display());
    let paths = find_input_paths(path).with_context(|| cannot_read(path))?;
    paths
        .iter()
        .map(|part| {
            open_input_file(part, (part != path && parse_aof_part_name(part).is_some()) || paths.len() > 1)
                .with_context(|| cannot_read(part))
        })
        .collect()
}

/// If `path` is a file of a multi-part AOF whose manifest is missing, returns the manifest's expected path.
pub(crate) fn missing_aof_manifest_path(path: &Path) -> Option<PathBuf> {
    let (stem, ..) = parse_aof_part_name(path)?;
    Some(path.with_file_name(format!("{stem}.manifest"))).filter(|manifest| !manifest.exists())
}

fn open_input_file(path: &Path, may_be_empty: bool) -> anyhow::Result<InputFile> {
    let (mut bytes, mut ends_as_rdb) = (None, false);
    let mut content: Box<dyn Read> = Box::new(std::io::stdin());
    if path != Path::new("-") {
        let file = File::open(path)?;
        bytes = Some(file.metadata()?).filter(|about| about.is_file()).map(|about| about.len());
        ends_as_rdb = bytes.is_some_and(|bytes| ends_with_rdb_trailer(&file, bytes));
        content = Box::new(file);
    }
    let mut start = read_up_to(&mut content, 9)?;
    if start.starts_with(GZIP_MAGIC) {
        (bytes, ends_as_rdb) = (None, false);
        content = Box::new(Gunzip(Some(GzDecoder::new(BufReader::new(Cursor::new(start).chain(content))))));
        start = read_up_to(&mut content, 9)?;
    }
    let start = start.strip_prefix(UTF8_BOM).unwrap_or(&start).to_vec();
    let has_rdb = start.starts_with(b"REDIS") || start.starts_with(b"VALKEY");
    match start.trim_ascii_start().first() {
        None => ensure!(may_be_empty, "it is empty"),
        Some(first) => ensure!(
            has_rdb || b"*#".contains(first),
            "it is neither an RDB nor an append-only file{}",
            unsupported_format_hint(path, &start)
        ),
    }
    let may_have_commands = !(has_rdb && ends_as_rdb || start.is_empty());
    Ok(InputFile {
        path: path.to_owned(),
        content: Box::new(Cursor::new(start).chain(content)),
        bytes,
        has_rdb,
        may_have_commands,
    })
}

/// Whether a file ends like an RDB: with 0xFF, a checksum, and perhaps padding. A command ends with CRLF instead, as one checksum
/// in 65,536 does too. Such a dump only has its deadlines postponed without need.
fn ends_with_rdb_trailer(file: &File, bytes: u64) -> bool {
    let mut end = vec![0; bytes.min(RDB_END_PADDING_BYTES_MAX) as usize];
    let is_read = file.read_exact_at(&mut end, bytes.saturating_sub(RDB_END_PADDING_BYTES_MAX)).is_ok();
    let Some(last) = end.iter().rposition(|byte| *byte != 0).filter(|_| is_read) else { return false };
    // The checksum may itself end with zeros.
    !end[..=last].ends_with(b"\r\n") && (last.saturating_sub(8)..=last).any(|at| end[at] == 0xFF && at + 9 <= end.len())
}

/// Advice for a file of an unsupported format, as the suffix of an error message.
fn unsupported_format_hint(path: &Path, start: &[u8]) -> String {
    let first_word = start.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    if file_name_of(path).split('.').any(|part| matches!(part, "tar" | "tgz")) {
        ": unpack it with tar, and name the directory".to_owned()
    } else if let Some((_, unpack)) = UNSUPPORTED_COMPRESSIONS.iter().find(|(magic, _)| start.starts_with(magic)) {
        format!(": use `{unpack} FILE | dstore import -`")
    } else if start.starts_with(b"\xFF\xFE") {
        ": it was converted to UTF-16, as by `>` in PowerShell. Copy the original file".to_owned()
    } else if CommandSpec::lookup(first_word).is_some() {
        ": for commands as text, use `redis-cli --pipe < FILE`".to_owned()
    } else {
        String::new()
    }
}

fn read_up_to(content: impl Read, bytes: u64) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    content.take(bytes).read_to_end(&mut start)?;
    Ok(start)
}

fn find_input_paths(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if path.is_dir() {
        return find_input_paths(&find_data_file(path)?);
    }
    if is_manifest(path) {
        return read_manifest(path);
    }
    let Some((stem, ..)) = parse_aof_part_name(path) else { return Ok(vec![path.to_owned()]) };
    path.metadata()?;
    let manifest = path.with_file_name(format!("{stem}.manifest"));
    if manifest.exists() {
        let parts = read_manifest(&manifest)?;
        let is_listed = parts.iter().any(|part| parse_aof_part_name(part) == parse_aof_part_name(path));
        ensure!(is_listed, "it is outdated: {} lists other files", manifest.display());
        return Ok(parts);
    }
    let mut parts = list_directory(&path.with_file_name("."))?;
    parts.retain(|part| parse_aof_part_name(part).is_some_and(|(other, ..)| other == stem));
    parts.sort_by(|one, other| parse_aof_part_name(one).cmp(&parse_aof_part_name(other)));
    let names: Vec<_> = parts.iter().filter_map(|part| parse_aof_part_name(part)).collect();
    let follows = |pair: &[(&str, bool, u64)]| pair[1].1 && (!pair[0].1 || pair[1].2 - pair[0].2 == 1);
    let has_start = names.first().is_some_and(|(_, is_increment, _)| !is_increment);
    ensure!(
        has_start && names.windows(2).all(follows),
        "{} is missing, and the files beside it are not one base with its increments. To import this file alone, give it as standard input",
        manifest.display()
    );
    Ok(parts)
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

/// Finds the AOF manifest in a directory, or else its only data file. Fails if there are several: of an RDB and an AOF, either may be
/// outdated.
fn find_data_file(directory: &Path) -> anyhow::Result<PathBuf> {
    let mut found = list_directory(directory)?;
    found.retain(|path| !file_name_of(path).starts_with("temp-") && !file_name_of(path).starts_with('.'));
    let has_manifest = found.iter().any(|path| is_manifest(path));
    let is_data =
        |name: &str| [".rdb", ".aof", "appendonlydir"].iter().any(|end| name.trim_end_matches(".gz").ends_with(end));
    found.retain(|path| if has_manifest { is_manifest(path) } else { is_data(file_name_of(path)) });
    found.sort();
    match &found[..] {
        [] => bail!("it has no dump and no append-only file"),
        // Never pick a multi-part AOF's file: the missing manifest is reported only if the user names it.
        [one] if parse_aof_part_name(one).is_none() => Ok(one.clone()),
        _ => bail!(
            "name the one to import: {}",
            found.iter().map(|path| file_name_of(path)).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// Returns `path`, or `path.gz` if only that file exists.
fn plain_or_gzipped_path(path: PathBuf) -> PathBuf {
    let packed = path.with_file_name(format!("{}.gz", file_name_of(&path)));
    if !path.exists() && packed.exists() { packed } else { path }
}

fn list_directory(directory: &Path) -> io::Result<Vec<PathBuf>> {
    directory.read_dir()?.map(|entry| Ok(entry?.path())).collect()
}

fn file_name_of(path: &Path) -> &str {
    path.file_name().and_then(OsStr::to_str).unwrap_or_default()
}

/// Parses the name of a file of a multi-part AOF, such as `appendonly.aof.1.base.rdb`. Returns the part before the sequence number, whether
/// the file is incremental (`incr`), and the sequence number.
fn parse_aof_part_name(path: &Path) -> Option<(&str, bool, u64)> {
    let words: Vec<&str> = file_name_of(path).trim_end_matches(".gz").rsplitn(4, '.').collect();
    let ["rdb" | "aof", kind @ ("base" | "incr"), sequence, stem] = words[..] else { return None };
    Some((stem, kind == "incr", sequence.parse().ok()?))
}

fn read_manifest(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let text = read_up_to(File::open(path)?, MANIFEST_BYTES_MAX)?;
    ensure!((text.len() as u64) < MANIFEST_BYTES_MAX, "the manifest is too long");
    let (mut bases, mut increments) = (Vec::new(), Vec::new());
    for (at, line) in text.strip_prefix(UTF8_BOM).unwrap_or(&text).split(|byte| *byte == b'\n').enumerate() {
        if matches!(line.trim_ascii().first(), None | Some(b'#')) {
            continue;
        }
        // The manifest quotes file names as Redis inline commands do.
        let words = match RequestDecoder::new(Limits::default()).decode(&[line, b"\n"].concat()) {
            Ok(Decoded::Message(words, _)) => words,
            _ => Vec::new(),
        };
        let value = |name: &str| words.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|pair| &pair[1][..]);
        let file =
            value("file").filter(|name| !name.contains(&b'/')).map(|name| path.with_file_name(OsStr::from_bytes(name)));
        match (file, value("type")) {
            (Some(file), Some(b"b")) if bases.is_empty() => bases.push(file),
            (Some(file), Some(b"i")) => increments.push(file),
            (Some(_), Some(b"h")) => {}
            _ => bail!("line {} of the manifest is invalid", at + 1),
        }
    }
    ensure!(bases.len() + increments.len() > 0, "the manifest lists no files");
    Ok(bases.into_iter().chain(increments).map(plain_or_gzipped_path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stands_for_its_only_data_and_other_files_get_a_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let refusal = |name: &str| format!("{:#}", open_input_files(&at(name)).err().unwrap());
        for (name, start, format_hint) in
            [("d.bz2", "BZh9", "bzip2 -dc"), ("d.tar", "dump", "with tar"), ("d.txt", "SET a 1", "--pipe")]
        {
            std::fs::write(at(name), start).unwrap();
            assert!(refusal(name).contains(format_hint), "{name}");
        }
        assert!(refusal("").contains("no dump"));
        std::fs::create_dir(at("appendonlydir")).unwrap();
        std::fs::write(at("appendonlydir/a.manifest"), "file a.1.base.rdb seq 1 type b").unwrap();
        std::fs::write(at("appendonlydir/a.1.base.rdb.gz"), "").unwrap();
        assert_eq!(find_input_paths(&at("")).unwrap(), [at("appendonlydir/a.1.base.rdb.gz")]);
        std::fs::write(at("dump.rdb"), "").unwrap();
        assert!(refusal("").ends_with("appendonlydir, dump.rdb"));
    }

    #[test]
    fn a_dump_has_no_commands_although_its_checksum_ends_with_a_line_feed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (end, has_commands) in [(&b"\n"[..], false), (b"\n\0\0", false), (b"8*1\r\n$4\r\nPING\r\n", true)] {
            std::fs::write(file.path(), [b"REDIS0011\xFF1234567", end].concat()).unwrap();
            assert_eq!(open_input_file(file.path(), false).unwrap().may_have_commands, has_commands);
        }
    }

    #[test]
    fn any_part_stands_for_all_parts_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        let found = |name: &str| {
            let parts = find_input_paths(&directory.path().join(name)).map_err(|error| error.to_string())?;
            Ok::<_, String>(parts.iter().map(|part| file_name_of(part).to_owned()).collect::<Vec<_>>())
        };
        let parts = ["a b.3.base.rdb", "a b.9.incr.aof", "a b.10.incr.aof"];
        parts.iter().for_each(|part| write(part, ""));
        parts.iter().for_each(|part| assert_eq!(found(part).unwrap(), parts));
        write("a b.2.base.rdb", "");
        assert!(found(parts[0]).unwrap_err().contains("is missing"));
        write(
            "a b.manifest",
            "\u{FEFF}# it's a comment\r\nfile \"a b.9.incr.aof\" seq 9 type i startoffset 0\r\n\r\nfile \"a b.2.base.rdb\" seq 2 type h\n\
             type b seq 3 file \"a b.3.base.rdb\"\nfile \"a b.10.incr.aof\" seq 10 type i",
        );
        ["", "a b.manifest", parts[0], parts[2]].iter().for_each(|name| assert_eq!(found(name).unwrap(), parts));
        assert!(found("a b.2.base.rdb").unwrap_err().contains("outdated"));
        write("a b.manifest", "file ../other seq 1 type b\n");
        assert!(found("").unwrap_err().contains("line 1"));
    }
}
