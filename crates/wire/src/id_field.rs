//! Protobuf for structs of typed ids. The derive macro of `prost` would need plain `u64` fields.

use bytes::{Buf, BufMut};
use dstore_rpc::{Incarnation, NodeId};
use dstore_storage::{RangeId, Term};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, uint64};

use crate::origin::LaneId;

/// A field of a struct that [`id_message`](crate::id_message) encodes.
pub trait IdField {
    /// Appends the field with this tag.
    fn put(&self, tag: u32, out: &mut impl BufMut);

    /// The number of bytes that [`IdField::put`] appends.
    fn put_len(&self, tag: u32) -> usize;

    /// Reads the field's value from behind its tag.
    fn read(&mut self, kind: WireType, input: &mut impl Buf, context: DecodeContext) -> Result<(), DecodeError>;
}

/// An id that is encoded as a `uint64`.
pub trait NumericId: Copy {
    /// The encoded number.
    fn to_number(self) -> u64;

    /// The id of an encoded number.
    fn from_number(number: u64) -> Self;
}

impl<T: NumericId> IdField for T {
    fn put(&self, tag: u32, out: &mut impl BufMut) {
        if self.to_number() != 0 {
            uint64::encode(tag, &self.to_number(), out);
        }
    }

    fn put_len(&self, tag: u32) -> usize {
        if self.to_number() == 0 { 0 } else { uint64::encoded_len(tag, &self.to_number()) }
    }

    fn read(&mut self, kind: WireType, input: &mut impl Buf, context: DecodeContext) -> Result<(), DecodeError> {
        let mut number = 0;
        uint64::merge(kind, &mut number, input, context)?;
        *self = T::from_number(number);
        Ok(())
    }
}

macro_rules! numeric_ids {
    ($($name:ident),*) => {$(
        impl NumericId for $name {
            fn to_number(self) -> u64 {
                self.0
            }

            fn from_number(number: u64) -> Self {
                $name(number)
            }
        }
    )*};
}
numeric_ids!(NodeId, Incarnation, RangeId, Term);

impl NumericId for LaneId {
    fn to_number(self) -> u64 {
        self.encode()
    }

    fn from_number(number: u64) -> Self {
        LaneId::decode(number)
    }
}

impl NumericId for u64 {
    fn to_number(self) -> u64 {
        self
    }

    fn from_number(number: u64) -> Self {
        number
    }
}

/// Implements `prost::Message` for a struct whose fields are [`IdField`]s with the given tags. The struct becomes an `IdField` too.
#[macro_export]
macro_rules! id_message {
    ($name:ident { $($field:ident = $tag:literal),* }) => {
        const _: () = {
            use ::bytes::{Buf, BufMut};
            use ::prost::DecodeError;
            use ::prost::encoding::{DecodeContext, WireType, message, skip_field};
            use $crate::IdField;

            impl ::prost::Message for $name {
                fn encode_raw(&self, out: &mut impl BufMut) {
                    $(self.$field.put($tag, out);)*
                }

                fn merge_field(&mut self, tag: u32, kind: WireType, input: &mut impl Buf, context: DecodeContext) -> Result<(), DecodeError> {
                    match tag {
                        $($tag => self.$field.read(kind, input, context),)*
                        _ => skip_field(kind, tag, input, context),
                    }
                }

                fn encoded_len(&self) -> usize {
                    0 $(+ self.$field.put_len($tag))*
                }

                fn clear(&mut self) {
                    *self = Self::default();
                }
            }

            impl IdField for $name {
                fn put(&self, tag: u32, out: &mut impl BufMut) {
                    message::encode(tag, self, out);
                }

                fn put_len(&self, tag: u32) -> usize {
                    message::encoded_len(tag, self)
                }

                fn read(&mut self, kind: WireType, input: &mut impl Buf, context: DecodeContext) -> Result<(), DecodeError> {
                    message::merge(kind, self, input, context)
                }
            }
        };
    };
}
