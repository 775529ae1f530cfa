//! How a call fails: an error code, and whether the request may have been executed.
//!
//! The second part is what a caller needs to decide about a retry: after [`Execution::NotExecuted`] it may simply
//! retry; after [`Execution::MayHaveExecuted`] only if the request is idempotent or has a sequence number.

use std::fmt;

use bytes::Bytes;
use prost::Message;

/// Maximum length of a status message on the wire; longer ones are cut.
const MESSAGE_BYTES_MAX: usize = 256;

/// Why a call failed, where its [`Code`] has several causes. See [`Status::failure_cause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The request was not sent, because its body exceeds what the peer accepts.
    BodyTooLarge,
}

/// The payload that stands for [`Cause::BodyTooLarge`].
const BODY_TOO_LARGE: &[u8] = &[1];

/// The kind of error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Code {
    /// There is no connection to the peer, or the connection was lost, or the peer could not answer.
    Unavailable = 1,
    /// The deadline passed.
    DeadlineExceeded = 2,
    /// A limit on requests, bytes or streams is reached, at this end or the peer. A later retry may succeed.
    Overloaded = 3,
    /// The peer has no such method.
    UnknownMethod = 4,
    /// The caller cancelled.
    Cancelled = 5,
    /// The request could not be decoded, or exceeds the size that the peer accepts.
    InvalidRequest = 6,
    /// The reply could not be decoded.
    InvalidReply = 7,
    /// The method ran and returned its own error, in the payload.
    Application = 8,
}

impl Code {
    /// Every code, for tests and tables that must be complete.
    pub const ALL: [Code; 8] = [
        Code::Unavailable,
        Code::DeadlineExceeded,
        Code::Overloaded,
        Code::UnknownMethod,
        Code::Cancelled,
        Code::InvalidRequest,
        Code::InvalidReply,
        Code::Application,
    ];

    /// Its name in metrics and messages.
    pub fn name(self) -> &'static str {
        match self {
            Code::Unavailable => "unavailable",
            Code::DeadlineExceeded => "deadline exceeded",
            Code::Overloaded => "overloaded",
            Code::UnknownMethod => "unknown method",
            Code::Cancelled => "cancelled",
            Code::InvalidRequest => "invalid request",
            Code::InvalidReply => "invalid reply",
            Code::Application => "application error",
        }
    }
}

/// Whether the request was executed, as far as the reporting end knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Execution {
    /// Unknown: the request was sent.
    MayHaveExecuted = 0,
    /// The request was not executed, and will not be.
    NotExecuted = 1,
    /// The request was executed to its end.
    Executed = 2,
}

/// How a call or a stream ended without success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The kind of error.
    pub code: Code,
    /// Whether the request was executed.
    pub execution: Execution,
    /// Details for people.
    pub message: String,
    /// Details for programs: the application's own error, with [`Code::Application`]. With other codes, see [`Status::failure_cause`].
    pub payload: Bytes,
}

impl Status {
    /// A status without a payload.
    pub fn new(code: Code, execution: Execution, message: impl Into<String>) -> Status {
        Status { code, execution, message: message.into(), payload: Bytes::new() }
    }

    /// The application's own error: the method ran, and `payload` describes the error. If the method refused without
    /// doing anything, set [`Status::execution`] accordingly.
    pub fn application(payload: impl Into<Bytes>, message: impl Into<String>) -> Status {
        Status {
            code: Code::Application,
            execution: Execution::Executed,
            message: message.into(),
            payload: payload.into(),
        }
    }

    pub(crate) fn body_too_large() -> Status {
        let status =
            Status::new(Code::InvalidRequest, Execution::NotExecuted, "the body exceeds what the peer accepts");
        Status { payload: Bytes::from_static(BODY_TOO_LARGE), ..status }
    }

    /// The cause, if more is known than the code.
    pub fn failure_cause(&self) -> Option<Cause> {
        (self.code == Code::InvalidRequest && self.payload == BODY_TOO_LARGE).then_some(Cause::BodyTooLarge)
    }

    /// Whether the request was certainly not executed, so that a retry is safe.
    pub fn safe_to_retry(&self) -> bool {
        self.execution == Execution::NotExecuted
    }

    pub(crate) fn to_wire(&self) -> Bytes {
        let mut cut = self.message.len().min(MESSAGE_BYTES_MAX);
        while !self.message.is_char_boundary(cut) {
            cut -= 1;
        }
        let body = StatusBody {
            code: self.code as i32,
            execution: self.execution as i32,
            message: self.message[..cut].to_owned(),
            payload: self.payload.clone(),
        };
        body.encode_to_vec().into()
    }

    /// Decodes a status; `None` if the body is invalid. A code or execution of a later version is mapped to the least specific one known.
    pub(crate) fn from_wire(body: Bytes) -> Option<Status> {
        let body = StatusBody::decode(body).ok()?;
        Some(Status {
            code: Code::try_from(body.code).unwrap_or(Code::Unavailable),
            execution: Execution::try_from(body.execution).unwrap_or(Execution::MayHaveExecuted),
            message: body.message,
            payload: body.payload,
        })
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.code.name())?;
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        f.write_str(match self.execution {
            Execution::NotExecuted => " (not executed)",
            Execution::MayHaveExecuted => " (may have been executed)",
            Execution::Executed => " (executed)",
        })
    }
}

impl std::error::Error for Status {}

#[derive(Clone, PartialEq, Message)]
struct StatusBody {
    #[prost(enumeration = "Code", tag = "1")]
    code: i32,
    #[prost(enumeration = "Execution", tag = "2")]
    execution: i32,
    #[prost(string, tag = "3")]
    message: String,
    #[prost(bytes = "bytes", tag = "4")]
    payload: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_survives_the_wire() {
        for code in Code::ALL {
            for execution in [Execution::NotExecuted, Execution::MayHaveExecuted, Execution::Executed] {
                let status = Status { payload: Bytes::from_static(b"p"), ..Status::new(code, execution, "why") };
                assert_eq!(Status::from_wire(status.to_wire()), Some(status));
            }
        }
    }

    #[test]
    fn the_cause_depends_neither_on_the_message_nor_on_an_applications_payload() {
        let status = Status::body_too_large();
        assert_eq!(Status { message: String::new(), ..status.clone() }.failure_cause(), Some(Cause::BodyTooLarge));
        assert_eq!(Status::new(status.code, status.execution, status.message).failure_cause(), None);
        assert_eq!(Status::application(status.payload, "").failure_cause(), None);
    }

    #[test]
    fn a_long_message_is_cut_between_characters() {
        let status = Status::new(Code::Unavailable, Execution::NotExecuted, "é".repeat(1000));
        let read = Status::from_wire(status.to_wire()).unwrap();
        assert_eq!(read.message, "é".repeat(MESSAGE_BYTES_MAX / 2));
    }

    #[test]
    fn an_unknown_code_is_read_as_the_vaguest() {
        let body = StatusBody { code: 99, execution: 99, message: String::new(), payload: Bytes::new() };
        let status = Status::from_wire(body.encode_to_vec().into()).unwrap();
        assert_eq!((status.code, status.execution), (Code::Unavailable, Execution::MayHaveExecuted));
        assert_eq!(Status::from_wire(Bytes::from_static(&[0xff; 3])), None);
    }
}
