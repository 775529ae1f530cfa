//! The end of a run: once the faults are over, the cluster must come to rest, each step within a bound of simulated time.

use crate::time::{MILLI, Moment, SECOND};
use crate::workload::Habits;
use crate::world::World;

/// Maximum time after the faults until the operator has reset a time that was ahead, and has visited all ranges once more.
const TIME_RESET_MAX: Moment = 120 * SECOND;

/// After the faults, every client must succeed within this time: several consecutive timeouts for elections, calls and
/// reconnections, plus the longest timeout of a client.
const RECOVERY_MAX: Moment = 60 * SECOND;

/// After that, the members must reach their target within this time: some may need the data first, one after the other.
const MEMBERS_MAX: Moment = 180 * SECOND;

/// After that, the finalization of an upgrade must end within this time, with the conversion of an unsplit cluster.
const FINALIZATION_MAX: Moment = 30 * SECOND;

/// Maximum time for the last reads, and then for the replicas to become equal.
const CONVERGENCE_MAX: Moment = 30 * SECOND;

/// Maximum time until everything expired or replaced is removed, in addition to the longest lifetime of a token and the
/// differences between clocks.
const SWEEP_MAX: Moment = 20 * SECOND;

/// Maximum time after the last reads until the records of transactions are removed.
const TRANSACTIONS_MAX: Moment = 10 * SECOND;

/// Maximum time until the splits, merges and moves in progress are complete at all members.
const RESHAPES_MAX: Moment = 60 * SECOND;

/// Time in which the planner begins a step that is due.
const PLANNER_ROUNDS: Moment = 2 * SECOND;

/// Time after a request's timeout until nothing of it is in progress any more.
const SETTLING: Moment = SECOND;

/// After the faults: waits until clients, members and replicas have come to rest, and compares the replicas.
pub(crate) fn settle(world: &mut World, habits: &Habits, request_timeout: Moment, clock_error_ms: u64) {
    let timeout = request_timeout + SETTLING;
    // A deadline set by one clock may be compared with another.
    let sweep_max = SWEEP_MAX + (habits.life_ms_max + 2 * clock_error_ms) * MILLI;
    // Each step runs only if the previous one succeeded.
    let _ = reach(world, TIME_RESET_MAX, World::time_is_right, "the time is not reset")
        && reach(world, RECOVERY_MAX, World::clients_are_done, "clients do not succeed")
        && reach(world, MEMBERS_MAX, World::members_are_settled, "members do not become what they should be")
        && reach(
            world,
            FINALIZATION_MAX,
            World::has_final_level_and_shape,
            "the cluster does not get its level and shape",
        )
        && settle_ranges(world, "splits, merges and moves do not end")
        && {
            world.reshape_once_more();
            settle_ranges(world, "a last split and merge do not succeed")
        }
        && {
            // Operations of clients that have left take effect now or never.
            world.run(world.now + timeout, |_| false);
            world.read_everything(habits);
            reach(world, CONVERGENCE_MAX, World::clients_are_done, "not every node can be read")
        }
        && reach(world, TRANSACTIONS_MAX, World::transactions_are_over, "records of transactions are not removed")
        && reach(world, sweep_max, World::is_swept, "what has expired or was replaced is not removed")
        && (habits.searchers + habits.seekers == 0
            || reach(world, CONVERGENCE_MAX, World::indexes_are_at_rest, "an index was repaired, or is not built"))
        && reach(world, CONVERGENCE_MAX, World::replicas_are_level, "replicas do not become level")
        && {
            world.compare_replicas();
            true
        };
}

/// Continues until `done`. False, with a failure recorded, if that takes longer than `bound` or an error occurred.
fn reach(world: &mut World, bound: Moment, done: fn(&World) -> bool, otherwise: &str) -> bool {
    world.wait(world.now + bound, done);
    has_reached(world, bound, done, otherwise)
}

/// [`reach`] for splits, merges and moves. The minute for which the planner pins the neighbours of a merge does not count.
fn settle_ranges(world: &mut World, otherwise: &str) -> bool {
    let (began, mut bound) = (world.now, RESHAPES_MAX);
    let (bound_max, mut waited) = (bound + dstore_node::MERGE_PIN_MS * MILLI, 0);
    while waited < bound && !world.has_failed() {
        if world.ranges_are_settled() {
            // The end of one step may be what the planner's next one has waited for.
            world.run(world.now + PLANNER_ROUNDS, |_| false);
            if world.ranges_are_settled() {
                break;
            }
        }
        if world.awaits_merge_pin() {
            bound = (bound + SECOND).min(bound_max);
        }
        waited = (waited + SECOND).min(bound);
        world.wait(began + waited, World::ranges_are_settled);
    }
    has_reached(world, bound, World::ranges_are_settled, otherwise)
}

fn has_reached(world: &mut World, bound: Moment, done: fn(&World) -> bool, otherwise: &str) -> bool {
    if world.has_failed() {
        return false;
    }
    if !done(world) {
        let situation = world.situation();
        world.failures.push(format!("{otherwise} within {} s without faults: {situation}", bound / SECOND));
        return false;
    }
    true
}
