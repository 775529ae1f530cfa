//! Lets tests run I/O threads in the middle of a turn of the loop, on the same thread.
//!
//! The loop calls [`point`] before each change of something that I/O threads read. So they can see every state that it passes through.

#[cfg(feature = "preemption")]
thread_local! {
    static OTHERS: std::cell::RefCell<Option<Box<dyn FnMut()>>> = const { std::cell::RefCell::new(None) };
}

/// Other threads may run here. Does nothing without the feature `preemption`.
#[inline]
pub fn point() {
    #[cfg(feature = "preemption")]
    if let Some(mut others) = OTHERS.take() {
        others();
        OTHERS.set(Some(others));
    }
}

/// Runs `work`, and calls `others` at each [`point`] in it.
#[cfg(feature = "preemption")]
pub fn interleave<T>(others: impl FnMut() + 'static, work: impl FnOnce() -> T) -> T {
    OTHERS.set(Some(Box::new(others)));
    let result = work();
    OTHERS.take();
    result
}
