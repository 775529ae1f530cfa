//! Checking a request allocates nothing.

use bytes::Bytes;
use dstore_acl::{Denied, User};
use dstore_resp::resolve;
use dstore_testkit::allocations::{Counting, allocations};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn a_check_allocates_nothing() {
    let words = |line: &str| line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect::<Vec<_>>();
    let mut user = User::new(Bytes::from_static(b"ann"));
    user.apply_all(&words("on +@all -keys ~app:* %R~log:* &news db=0"), false).expect("the rules make sense");
    for (line, expected) in [
        ("GET app:1", Ok(())),
        ("MGET app:1 log:1", Ok(())),
        ("MSET app:1 v log:1 v", Err(Denied::Key(3))),
        ("KEYS *", Err(Denied::Command)),
        ("FLUSHALL", Err(Denied::Database(0))),
        ("MOVE app:1 1", Err(Denied::Database(2))),
        ("PUBLISH other x", Err(Denied::Channel(1))),
    ] {
        let args = words(line);
        let spec = resolve(&args).expect("a request");
        let before = allocations();
        let result = user.check(spec, &args, 0);
        assert_eq!((allocations() - before, result), (0, expected), "{line}");
    }
}
