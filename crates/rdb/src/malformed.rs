//! [`Malformed`]: how trusted bytes say that they are damaged.

/// The payload of the panic of a trusted listpack, intset or chunk of samples that is malformed. It tells damaged data from a bug.
#[derive(Clone, Copy, Debug)]
pub struct Malformed;

#[cold]
#[track_caller]
pub(crate) fn malformed() -> ! {
    std::panic::panic_any(Malformed)
}
