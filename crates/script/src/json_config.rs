//! [`JsonConfig`]: the settings of `cjson`.

/// A setting. A switch is 0 or 1.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Setting {
    SparseConvert,
    SparseRatio,
    SparseSafe,
    EncodeDepthMax,
    DecodeDepthMax,
    Precision,
    KeepBuffer,
    /// A switch; or 2, for `null` in place of such numbers.
    EncodeInvalid,
    DecodeInvalid,
    MarksArrays,
}

/// The values that a setting takes.
pub(crate) enum Values {
    /// A boolean, or the index of one of these words.
    Words(&'static [&'static str]),
    Between(i32, i32),
}

/// The functions that read and change settings, each with its arguments.
pub(crate) const FUNCTIONS: [(&str, &[Setting]); 8] = [
    ("encode_sparse_array", &[Setting::SparseConvert, Setting::SparseRatio, Setting::SparseSafe]),
    ("encode_max_depth", &[Setting::EncodeDepthMax]),
    ("decode_max_depth", &[Setting::DecodeDepthMax]),
    ("encode_number_precision", &[Setting::Precision]),
    ("encode_keep_buffer", &[Setting::KeepBuffer]),
    ("encode_invalid_numbers", &[Setting::EncodeInvalid]),
    ("decode_invalid_numbers", &[Setting::DecodeInvalid]),
    ("decode_array_with_array_mt", &[Setting::MarksArrays]),
];

impl Setting {
    pub(crate) fn values(self) -> Values {
        match self {
            Setting::SparseConvert | Setting::KeepBuffer | Setting::DecodeInvalid | Setting::MarksArrays => {
                Values::Words(&["off", "on"])
            }
            Setting::EncodeInvalid => Values::Words(&["off", "on", "null"]),
            Setting::SparseRatio | Setting::SparseSafe => Values::Between(0, i32::MAX),
            Setting::EncodeDepthMax | Setting::DecodeDepthMax => Values::Between(1, i32::MAX),
            Setting::Precision => Values::Between(1, 14),
        }
    }

    fn default(self) -> u32 {
        match self {
            Setting::SparseConvert | Setting::EncodeInvalid | Setting::MarksArrays => 0,
            Setting::KeepBuffer | Setting::DecodeInvalid => 1,
            Setting::SparseRatio => 2,
            Setting::SparseSafe => 10,
            Setting::Precision => 14,
            Setting::EncodeDepthMax | Setting::DecodeDepthMax => 1000,
        }
    }
}

/// The settings that a script has changed. Every script starts with the defaults.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JsonConfig([Option<u32>; Setting::MarksArrays as usize + 1]);

impl JsonConfig {
    pub(crate) fn get(&self, setting: Setting) -> u32 {
        self.0[setting as usize].unwrap_or(setting.default())
    }

    pub(crate) fn is_on(&self, switch: Setting) -> bool {
        self.get(switch) != 0
    }

    pub(crate) fn with(mut self, setting: Setting, value: u32) -> JsonConfig {
        self.0[setting as usize] = Some(value);
        self
    }

    /// The settings as a string that Lua can keep.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        self.0.iter().flat_map(|value| value.map_or(0, |value| value + 1).to_le_bytes()).collect()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> JsonConfig {
        JsonConfig(std::array::from_fn(|at| u32::from_le_bytes(*bytes.as_chunks().0.get(at)?).checked_sub(1)))
    }
}
