//! The command table and evaluation know the same commands.

use dstore_kv::evaluates;
use dstore_resp::CommandSpec;

#[test]
fn every_command_that_a_range_answers_has_its_code_here_and_no_other_has() {
    for spec in CommandSpec::all().iter().filter(|spec| !spec.is_container()) {
        let place = "its function belongs in the `handlers.rs` of its folder in `kv/src`, if a range answers it";
        assert_eq!(evaluates(spec.id), spec.is_evaluated(), "{}: {place}", spec.full_name);
    }
}
