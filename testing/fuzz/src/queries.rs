//! Definitions of indexes, and searches. An input is a definition, a document and the arguments of a search, each on a line.
//! Tabs separate the arguments.

use bytes::Bytes;
use dstore_json::{Unlimited, Value};
use dstore_resp::{CommandId, ProtocolVersion};
use dstore_search::{
    Dictionaries, Dictionary, IndexDefinition, MemoryDocuments, execute_shard_request, explain, hybrid, info, search,
    spell_check,
};

const WORK_MAX: usize = 50_000_000;
const BYTES_MAX: usize = 16 << 20;

pub(crate) fn run(input: &[u8]) {
    let _ = IndexDefinition::decode(input);
    let mut lines = input.splitn(3, |&byte| byte == b'\n');
    let [definition, document, args] = [(); 3].map(|()| {
        Vec::from_iter(lines.next().unwrap_or_default().split(|&byte| byte == b'\t').map(Bytes::copy_from_slice))
    });
    let Ok(mut index) = IndexDefinition::create(b"i", &definition) else { return };
    let _ = index.update_synonyms(&document);
    assert_eq!(IndexDefinition::decode(&index.encode()).unwrap().to_create_commands(), index.to_create_commands());
    let mut documents = MemoryDocuments::default();
    documents.set_hash(b"hash", document.as_chunks().0.iter().cloned().map(|[name, value]| (name, value)).collect());
    documents.set_json(b"json", Value::parse(&document[0], &Unlimited).unwrap_or_default());
    for command in [search, hybrid, explain, info] {
        let _ = command(
            &index,
            &args,
            ProtocolVersion::Resp3,
            &documents.index_view_with_budget(&index, WORK_MAX, BYTES_MAX),
        );
    }
    for command in [CommandId::FtSearch, CommandId::FtHybrid] {
        let _ = execute_shard_request(
            command,
            &index,
            &args,
            true,
            None,
            &documents.index_view_with_budget(&index, WORK_MAX, BYTES_MAX),
        );
    }
    let dictionaries =
        Dictionaries::from([(&document[0], Dictionary::default().with_terms(&document).unwrap_or_default())]);
    let _ = spell_check(
        &index,
        &args,
        ProtocolVersion::Resp3,
        &documents.index_view_with_budget(&index, WORK_MAX, BYTES_MAX),
        &dictionaries,
    );
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let texts = "SCHEMA t TEXT WEIGHT 2 PHONETIC dm:en\nt Dogs,run\\-away,with,the,café,cats";
    let values = "SCORE_FIELD n SCHEMA g TAG INDEXMISSING n NUMERIC SORTABLE p GEO\ng x,Red n 1.5 p 1,2";
    let vectors = "ON JSON SCHEMA $[*] AS v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE\n[[1,2.5],[0,0]]";
    // A form feed is a space in a shape, and does not separate arguments.
    let shapes = "SCHEMA s GEOSHAPE s AS f GEOSHAPE FLAT\ns POLYGON((0\x0c0,9\x0c0,0\x0c9),(1\x0c1,2\x0c1,1\x0c2))";
    let both = "SCHEMA t TEXT g TAG v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC IP\nt dogs g x v ab";
    let searches = [
        (both, "SEARCH dog|@g:{x} YIELD_SCORE_AS s VSIM @v $v KNN 4 K 2 EF_RUNTIME 9 SORTBY 1 s PARAMS 2 v cd"),
        (both, "SEARCH * VSIM @v $v FILTER 3 dog POLICY BATCHES COMBINE RRF 2 WINDOW 1 WITHCURSOR PARAMS 2 v cd"),
        (both, "SEARCH x VSIM @v $v RANGE 2 RADIUS 9 FILTER -y COMBINE LINEAR 4 ALPHA 1 BETA 2 LOAD * PARAMS 2 v cd"),
        (shapes, "@s:[CONTAINS,$p]|@f:[DISJOINT,$p] PARAMS 2 p POLYGON((0\x0c0,3\x0c0,1\x0c1)) DIALECT 2"),
        ("LANGUAGE chinese SCHEMA t TEXT\nt 我喜欢编程，Rust很好", "我喜欢编程|\"很好\"|编* HIGHLIGHT SUMMARIZE LEN 2"),
        (texts, "dag TERMS INCLUDE t DISTANCE 2"),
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
