//! Approximate nearest-neighbour search for search indexes and vector sets, using an inverted file (IVF) with RaBitQ quantization. The
//! crate does no I/O: its callers store the encoded data.
//!
//! A *code* is a vector quantized to 8 bits per element (SQ8). A *list* is one cluster's inverted list, which stores its vectors at 1 bit
//! per element. A search scans the nearest lists, narrows the candidates using an optional second bit per element (the *refinement*), and
//! leaves the exact distances to the caller.
//!
//! ```text
//!  vector ──encode──> code, 8 bits an element ──cluster_codes──> centroids ──ListWriter──> lists, 1 bit an element
//!
//!  query ──IvfScan──> the nearest lists ──> near entries ──refinements, a second bit──> candidates ──true vectors──> neighbours
//! ```
//!
//! The vector instructions are chosen at run time. All processors compute the same bits, since each sum of floats has a fixed order.
//!
//! ```
//! use dstore_vectors::{IvfScan, ListWriter, Metric, SearchGoal, cluster_codes, code_bytes, encode};
//!
//! let mut codes = Vec::new();
//! for number in 0..100 {
//!     encode(&[f64::from(number), 1.0], Metric::L2, &mut codes);
//! }
//! let codes = Vec::from_iter(codes.chunks(code_bytes(2)));
//! let (mut centroids, mut lists) = (Vec::new(), Vec::new());
//! for part in cluster_codes(&codes, 10) {
//!     let (mut writer, mut list) = (ListWriter::new(&part.centroid, Metric::L2), Vec::new());
//!     for member in part.members {
//!         writer.push(member, codes[member as usize], &mut list);
//!     }
//!     centroids.extend(part.centroid);
//!     lists.push(list);
//! }
//!
//! let mut scan = IvfScan::new(&[42.1, 1.0], Metric::L2, SearchGoal::Nearest { count: 1, effort: 10 });
//! scan.add_centroids(0, &centroids);
//! while let Some(list) = scan.next_list() {
//!     scan.scan_ivf_list(&lists[list.number as usize], &mut |_| true);
//! }
//! assert!(scan.into_candidates().iter().any(|candidate| candidate.id == 42));
//! ```

mod centres;
mod centroid_index;
mod cluster;
mod codes;
mod kernels;
mod list;
mod metric;
mod refinement;
mod scan;
mod top_k;

pub use centres::{Centre, Centres, is_denser_than_codes};
pub use centroid_index::{CoarseQuantizer, build_centroid_index};
pub use cluster::{Cluster, cluster_codes, nearest_centroid};
pub use codes::{DistanceBounds, DistanceEstimator, code_bytes, decode, encode, quantization_error};
pub use list::{ListWriter, VECTORS_PER_BLOCK, block_bytes, remove_from_list, vector_ids_in_list};
pub use metric::Metric;
pub use refinement::refinement_bytes;
pub use scan::{Candidate, IvfScan, ListId, SearchGoal};
