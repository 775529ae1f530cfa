//! Aggregations and their expressions. An input is the arguments of FT.AGGREGATE after the index, with spaces between them.

use bytes::Bytes;
use dstore_json::{Unlimited, Value};
use dstore_resp::ProtocolVersion;
use dstore_search::{IndexDefinition, MemoryDocuments, aggregate, cursor_options};

const WORK_MAX: usize = 10_000_000;
const BYTES_MAX: usize = 16 << 20;
const DEFINITIONS: [&str; 2] =
    ["SCHEMA t TEXT SORTABLE n NUMERIC", "ON JSON SCHEMA $.t AS t TEXT $.n AS n NUMERIC SORTABLE"];

fn words(line: &[u8]) -> Vec<Bytes> {
    line.split(|&byte| byte == b' ').map(Bytes::copy_from_slice).collect()
}

pub(crate) fn run(input: &[u8]) {
    let mut documents = MemoryDocuments::default();
    for (text, number) in [("Red,café", "1700000000"), ("1,2", "-0.5"), ("red", "1e300")] {
        documents.set_hash(text.as_bytes(), vec![("t".into(), text.into()), ("n".into(), number.into())]);
        let json = format!(r#"{{"t": "{text}", "n": [{number}, null]}}"#);
        documents.set_json(number.as_bytes(), Value::parse(json.as_bytes(), &Unlimited).unwrap());
    }
    let args = words(input);
    assert!(cursor_options(&args).is_none_or(|options| options.count > 0));
    for definition in DEFINITIONS {
        let index = IndexDefinition::create(b"i", &words(definition.as_bytes())).unwrap();
        let _ = aggregate(
            &index,
            &args,
            ProtocolVersion::Resp3,
            &documents.index_view_with_budget(&index, WORK_MAX, BYTES_MAX),
        );
    }
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let samples = [
        "* LOAD * FILTER !exists(@t)||-@n^2%7>=1e-3&&@t!=NULL SORTBY 3 @n DESC @t MAX 2 WITHCURSOR COUNT 1",
        "red ADDSCORES LOAD 4 __key $..* AS all APPLY matched_terms(1) LIMIT 1 1 DIALECT 3",
        "* APPLY format('%s%%\\'%s',substr(upper(@t),-3,@n),contains(@t,'e')) APPLY geodistance('1,2',@n,log(@n))",
        "* APPLY case(month(@n),parsetime(timefmt(@n,'%F%5H%s'),'%Y-%j'),dayofyear(@n))",
        "* APPLY split(@t,',e','r') AS s GROUPBY 2 @s @n REDUCE TOLIST 1 s AS l GROUPBY 1 @l REDUCE STDDEV 1 n",
        "* GROUPBY 0 REDUCE QUANTILE 2 n 0.5 REDUCE RANDOM_SAMPLE 2 t 1 REDUCE FIRST_VALUE 4 t BY n DESC",
        "* GROUPBY 1 @t REDUCE COLLECT 9 FIELDS * DISTINCT SORTBY 1 @n LIMIT 0 2 AS c SORTBY 1 @c FILTER @c<@t",
    ];
    samples.map(Vec::from).into()
}
