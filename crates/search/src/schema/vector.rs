//! The options of a VECTOR field. The index uses IVF lists and no graph, so options for building a graph are validated but have no effect.
//! FT.INFO shows some of them.

use dstore_resp::Reply;
use dstore_vectors::Metric;

use crate::arguments::{Arguments, OptionError, uppercase_keyword};
use crate::distance::ScalarType;
use crate::error::{Error, excerpt, refuse, unsupported};

/// The maximum number of elements in a vector. It leaves ample room, since large embeddings have about 4,096.
pub const DIMENSIONS_MAX: usize = 32_768;

/// Redis's defaults for EF_RUNTIME and EPSILON.
const DEFAULT_EF_RUNTIME: usize = 10;
const DEFAULT_RANGE_SEARCH_EPSILON: f64 = 0.01;

const COMPRESSIONS: [&str; 7] = ["NO_COMPRESSION", "LVQ8", "LVQ4", "LVQ4x4", "LVQ4x8", "LeanVec4x8", "LeanVec8x8"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Flat,
    Hnsw,
    Vamana,
}

impl Algorithm {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Algorithm::Flat => "FLAT",
            Algorithm::Hnsw => "HNSW",
            Algorithm::Vamana => "SVS-VAMANA",
        }
    }

    fn default_tuning(self) -> Vec<(&'static str, Reply)> {
        match self {
            Algorithm::Flat => Vec::new(),
            Algorithm::Hnsw => vec![("M", Reply::Integer(16)), ("ef_construction", Reply::Integer(200))],
            Algorithm::Vamana => vec![
                ("graph_max_degree", Reply::Integer(32)),
                ("construction_window_size", Reply::Integer(200)),
                ("compression", Reply::Simple(COMPRESSIONS[0])),
            ],
        }
    }

    /// Reads the value of an option. `None` if the algorithm has no such option.
    fn parse_tuning_option(self, option: &str, args: &mut Arguments<'_>) -> Option<Result<Reply, OptionError>> {
        let integer = |number| Reply::Integer(number as i64);
        Some(match (self, option) {
            (Algorithm::Flat | Algorithm::Hnsw, "INITIAL_CAP") => args.next_unsigned().map(integer),
            (Algorithm::Flat | Algorithm::Hnsw, "BLOCK_SIZE")
            | (Algorithm::Hnsw, "M" | "EF_CONSTRUCTION" | "EF_RUNTIME")
            | (Algorithm::Vamana, "GRAPH_MAX_DEGREE" | "CONSTRUCTION_WINDOW_SIZE" | "SEARCH_WINDOW_SIZE")
            | (Algorithm::Vamana, "TRAINING_THRESHOLD" | "REDUCE") => args.next_positive().map(integer),
            (Algorithm::Hnsw | Algorithm::Vamana, "EPSILON") => args.next_float().map(Reply::Double),
            (Algorithm::Vamana, "COMPRESSION") => args.next_choice(&COMPRESSIONS, |name| name).map(Reply::Simple),
            _ => return None,
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct VectorOptions {
    pub(crate) algorithm: Algorithm,
    pub(crate) element: ScalarType,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    /// The options of the algorithm that FT.INFO shows.
    pub(crate) tuning: Vec<(&'static str, Reply)>,
    /// The field's EF_RUNTIME or SEARCH_WINDOW_SIZE option: a higher value makes KNN searches slower but more accurate. A query may
    /// override it.
    pub(crate) effort: usize,
    /// The field's EPSILON option: a higher value makes VECTOR_RANGE searches slower but more accurate. A query may override it.
    pub(crate) epsilon: f64,
}

impl VectorOptions {
    pub(crate) fn blob_bytes(&self) -> usize {
        self.dimensions * self.element.element_bytes()
    }

    pub(super) fn parse(args: &mut Arguments<'_>) -> Result<VectorOptions, Error> {
        let algorithms = [Algorithm::Flat, Algorithm::Hnsw, Algorithm::Vamana];
        let algorithm = args
            .next_choice(&algorithms, Algorithm::name)
            .map_err(|bad| bad.for_option("vector similarity algorithm"))?;
        let name = algorithm.name();
        let count = args.next_unsigned().map_err(|bad| bad.for_option("vector similarity number of parameters"))?;
        if count % 2 == 1 {
            return refuse(format!(
                "Bad number of arguments for vector similarity index: got {count} but expected even number as algorithm \
                 parameters (should be submitted as named arguments)"
            ));
        }
        let (mut element, mut dimensions, mut metric) = (None, None, None);
        let mut tuning = algorithm.default_tuning();
        let (mut effort, mut epsilon) = (DEFAULT_EF_RUNTIME, DEFAULT_RANGE_SEARCH_EPSILON);
        for read in (0..count).step_by(2) {
            let Some(word) = args.next() else { return refuse(format!("Expected {count} parameters but got {read}")) };
            let option = uppercase_keyword(word);
            let invalid = |bad: OptionError| {
                bad.for_option(&format!(
                    "vector similarity {name} index {}",
                    option.trim_start_matches("DISTANCE_").to_lowercase()
                ))
            };
            match option.as_str() {
                "TYPE" => element = Some(args.next_choice(&ScalarType::ALL, ScalarType::name).map_err(invalid)?),
                "DIM" => dimensions = Some(args.next_positive().map_err(invalid)?),
                "DISTANCE_METRIC" => metric = Some(args.next_choice(&Metric::ALL, Metric::name).map_err(invalid)?),
                _ => {
                    let Some(value) = algorithm.parse_tuning_option(&option, args).transpose().map_err(invalid)? else {
                        return refuse(format!("Bad arguments for algorithm {name}: {}", excerpt(word)));
                    };
                    match (option.as_str(), &value) {
                        ("EF_RUNTIME" | "SEARCH_WINDOW_SIZE", &Reply::Integer(value)) => effort = value as usize,
                        ("EPSILON", &Reply::Double(value)) if value > 0.0 => epsilon = value,
                        _ => {}
                    }
                    if let Some((_, shown)) = tuning.iter_mut().find(|(name, _)| name.eq_ignore_ascii_case(&option)) {
                        *shown = value;
                    }
                }
            }
        }
        if dimensions > Some(DIMENSIONS_MAX) {
            return unsupported(format!("A vector is limited to {DIMENSIONS_MAX} dimensions"));
        }
        let missing = |option| {
            Error::Refused(format!(
                "Missing mandatory parameter: cannot create {name} index without specifying {option} argument"
            ))
        };
        Ok(VectorOptions {
            algorithm,
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
            tuning,
            effort,
            epsilon,
        })
    }
}
