//! Definitions of indexes, and searches. An input is a definition, a document and the arguments of a search, each on a line.
//! Tabs separate the arguments.

use bytes::Bytes;
use dstore_json::{Unlimited, Value};
use dstore_resp::ProtocolVersion;
use dstore_search::{Index, MemoryDocuments, explain, info, search, spell_check};

const WORK_MAX: usize = 50_000_000;
const BYTES_MAX: usize = 16 << 20;

pub(crate) fn run(input: &[u8]) {
    let _ = Index::decode(input);
    let mut lines = input.splitn(3, |&byte| byte == b'\n');
    let [definition, document, args] = [(); 3].map(|()| {
        Vec::from_iter(lines.next().unwrap_or_default().split(|&byte| byte == b'\t').map(Bytes::copy_from_slice))
    });
    let Ok(mut index) = Index::create(b"i", &definition) else { return };
    let _ = index.update_synonyms(&document);
    assert_eq!(Index::decode(&index.encode()).unwrap().commands(), index.commands());
    let mut documents = MemoryDocuments::default();
    documents.set_hash(b"hash", document.as_chunks().0.iter().cloned().map(|[name, value]| (name, value)).collect());
    documents.set_json(b"json", Value::parse(&document[0], &Unlimited).unwrap_or_default());
    for command in [search, explain, info, spell_check] {
        let _ = command(&index, &args, ProtocolVersion::Resp3, &documents.within(&index, WORK_MAX, BYTES_MAX));
    }
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let texts = "SCHEMA t TEXT WEIGHT 2 PHONETIC dm:en\nt Dogs,run\\-away,with,the,café,cats";
    let values = "SCORE_FIELD n SCHEMA g TAG INDEXMISSING n NUMERIC SORTABLE p GEO\ng x,Red n 1.5 p 1,2";
    let vectors = "ON JSON SCHEMA $[*] AS v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE\n[[1,2.5],[0,0]]";
    let searches = [
        (texts, "@t:(dog|%cut%),-x,~\"café,cats\" HIGHLIGHT TAGS [ ] SUMMARIZE LEN 2 SCORER TFIDF"),
        (texts, "(do*,*af*,w'c?t*')=>{$slop:9;$inorder:true;$weight:2} DIALECT 2 WITHSCORES"),
        (
            values,
            "@g:{re*|\"x\"|$p},@n:[(0,+inf]|@n!=$p|ismissing(@g) PARAMS 2 p 1 DIALECT 2 SORTBY n DESC WITHSORTKEYS",
        ),
        (values, "@p:[1,2,3,km] FILTER n 0 (2 GEOFILTER p 1 2 3 m RETURN 3 n AS m LIMIT 0 1 INKEYS 1 hash"),
        (vectors, "(@v:[VECTOR_RANGE,2,$v])=>[KNN,1,@v,$v,EF_RUNTIME,5,AS,d] PARAMS 2 v abcd DIALECT 3 SORTBY d"),
    ];
    searches.map(|(index, search)| format!("{index}\n{search}").replace(' ', "\t").into_bytes()).into()
}
