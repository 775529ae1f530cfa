//! The tests that expect something within a time: one after the other, so that none of them slows another down. Each of
//! them calls [`alone`](dstore_testkit::process::alone).

mod cli {
    mod console;
}

mod commands {
    mod costs;
    mod heavy;
    mod replies;
    mod scripts;
}

mod faults {
    mod timely;
}

mod security {
    mod log;
}
