//! What every command works with: the view of the data, the context, the changes, and common arguments. It knows no command.

pub(crate) mod block;
pub(crate) mod change;
pub(crate) mod context;
pub(crate) mod copies;
pub(crate) mod covered;
pub(crate) mod cursors;
pub(crate) mod deadline;
pub(crate) mod draws;
pub(crate) mod error;
pub(crate) mod errors;
pub(crate) mod evaluation;
pub(crate) mod events;
pub(crate) mod extended;
pub(crate) mod growth;
pub(crate) mod keymiss;
pub(crate) mod layer;
pub(crate) mod meter;
pub(crate) mod number;
pub(crate) mod scan_options;
pub(crate) mod settings;
pub(crate) mod size;
pub(crate) mod stop;
pub(crate) mod sweep_room;
pub(crate) mod value;
pub(crate) mod view;
pub(crate) mod walk;
