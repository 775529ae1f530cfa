//! [`Corpus`]: the packages, and the requests that store and find them.

use std::path::Path;
use std::process::Stdio;

use anyhow::{bail, ensure};
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};

const VECTOR_BYTES: usize = 384 * 4;
/// Shorter words are not searched for. That leaves out all stop words but [`STOP_WORDS`].
const WORD_BYTES_MIN: usize = 4;
const STOP_WORDS: [&str; 11] =
    ["into", "such", "that", "their", "then", "there", "these", "they", "this", "will", "with"];

/// Every index of the benchmark has this name.
pub(super) const INDEX: &str = "packages";
pub(super) const TEXT_SCHEMA: &str = "section TAG size NUMERIC SORTABLE summary TEXT description TEXT";
pub(super) const VECTOR_SCHEMA: &str = "vector VECTOR FLAT 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE";

pub(super) struct Package {
    name: String,
    section: String,
    size: String,
    summary: String,
    description: String,
    /// All of the above.
    json: String,
    vector: Vec<u8>,
}

pub(super) struct Corpus {
    packages: Vec<Package>,
    /// All pairs of adjacent words in the summaries. So a word is searched for as often as it is written.
    pairs: Vec<[String; 2]>,
}

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    GetJson,
    Write(Form),
    Tag,
    Word,
    Words,
    Phrase,
    Nearest,
}

/// How a package is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Json,
    Hash,
    Vector,
}

pub(crate) fn key(number: usize) -> String {
    format!("package:{number:08}")
}

/// Appends an FT.SEARCH. Spaces separate the options.
pub(crate) fn search(output: &mut Vec<u8>, query: &str, options: &str, last: Option<&[u8]>) {
    let words = ["FT.SEARCH", INDEX, query, "DIALECT", "2"].into_iter().chain(options.split_whitespace());
    pack(output, &Vec::from_iter(words.map(str::as_bytes).chain(last)));
}

impl Package {
    fn parse(line: &str, vector: &[u8]) -> anyhow::Result<Package> {
        let Ok([name, section, size, summary, description]) =
            <[String; 5]>::try_from(Vec::from_iter(line.split('\t').map(String::from)))
        else {
            bail!("the corpus is damaged: {line}")
        };
        let json = serde_json::json!({
            "name": name, "section": section, "size": size.parse::<u64>()?, "summary": summary, "description": description,
        });
        Ok(Package { name, section, size, summary, description, json: json.to_string(), vector: vector.to_vec() })
    }

    pub(super) fn write(&self, output: &mut Vec<u8>, key: &str, form: Form) {
        match form {
            Form::Json => pack(output, &["JSON.SET", key, "$", &self.json].map(str::as_bytes)),
            Form::Hash => self.write_in_section(output, key, &self.section),
            Form::Vector => pack(output, &[b"HSET", key.as_bytes(), b"vector", &self.vector]),
        }
    }

    pub(super) fn write_in_section(&self, output: &mut Vec<u8>, key: &str, section: &str) {
        let Package { name, size, summary, description, .. } = self;
        let words = [
            "HSET",
            key,
            "name",
            name,
            "section",
            section,
            "size",
            size,
            "summary",
            summary,
            "description",
            description,
        ];
        pack(output, &words.map(str::as_bytes));
    }
}

impl Corpus {
    pub(super) fn load(packages_max: usize) -> anyhow::Result<Corpus> {
        let output = super::script("search-corpus").stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "scripts/search-corpus has failed");
        let directory = Path::new(str::from_utf8(&output.stdout)?.trim_end());
        let lines = std::fs::read_to_string(directory.join("packages.tsv"))?;
        let vectors = std::fs::read(directory.join("vectors.f32"))?;
        let (mut packages, mut pairs) = (Vec::new(), Vec::new());
        let is_searched = |word: &&str| {
            word.len() >= WORD_BYTES_MIN
                && word.bytes().all(|byte| byte.is_ascii_lowercase())
                && !STOP_WORDS.contains(word)
        };
        for (line, vector) in lines.lines().zip(vectors.chunks(VECTOR_BYTES)).take(packages_max) {
            let package = Package::parse(line, vector)?;
            for pair in Vec::from_iter(package.summary.to_lowercase().split(' ')).windows(2) {
                if pair.iter().all(is_searched) {
                    pairs.push([pair[0].to_owned(), pair[1].to_owned()]);
                }
            }
            packages.push(package);
        }
        ensure!(!pairs.is_empty(), "the packages have no words to search for");
        Ok(Corpus { packages, pairs })
    }

    pub(super) fn len(&self) -> usize {
        self.packages.len()
    }

    /// Behind the last package, they repeat.
    pub(super) fn package(&self, number: usize) -> &Package {
        &self.packages[number % self.len()]
    }

    /// Appends a random request of this kind. A write gives a key the content of another package.
    pub(super) fn request(&self, output: &mut Vec<u8>, request: Request, random: &mut Seeded) {
        let package = self.package(random.choose(self.len()));
        let [first, second] = &self.pairs[random.choose(self.pairs.len())];
        match request {
            Request::GetJson => pack(output, &["JSON.GET", &key(random.choose(self.len())), "$"].map(str::as_bytes)),
            Request::Write(form) => package.write(output, &key(random.choose(self.len())), form),
            Request::Tag => {
                search(
                    output,
                    &format!("@section:{{{}}}", package.section.replace('-', "\\-")),
                    "SORTBY size DESC",
                    None,
                );
            }
            Request::Word => search(output, first, "", None),
            Request::Words => search(output, &format!("{first} {second}"), "", None),
            Request::Phrase => search(output, &format!("\"{first} {second}\""), "", None),
            Request::Nearest => {
                let options = "SORTBY distance RETURN 1 distance PARAMS 2 near";
                search(output, "*=>[KNN 10 @vector $near AS distance]", options, Some(&package.vector));
            }
        }
    }
}
