//! Tests that the deletion of a tenant's keys is detected, at several speeds and among other applications' deletions.

use super::*;

type Deletions = Vec<(u64, String)>;

fn scramble(number: u64) -> u64 {
    let mixed = (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 32
}

/// Deletions at random times within 100 seconds.
fn usual(per_second: u64, name: impl Fn(u64) -> String) -> Deletions {
    (0..per_second * 100).map(|at| (scramble(at) % 100_000, name(at))).collect()
}

/// Deletes 3,000 keys in the order of their names, in batches.
fn tenant(prefix: &str, from_ms: u64, (batch, pause_ms): (u64, u64)) -> Deletions {
    let name = |at| match at {
        0 => format!("{prefix}config"),
        1..2000 => format!("{prefix}order:{at}"),
        _ => format!("{prefix}user:{at}:name"),
    };
    (0..3000).map(|at| (from_ms + at / batch * pause_ms, name(at))).collect()
}

fn find_in(window_max: usize, parts: &[Deletions]) -> Vec<DeletionBurst> {
    let (mut all, mut found) = (parts.concat(), Vec::new());
    let mut bursts = BurstDetector { window_max, ..BurstDetector::new(100, 0) };
    all.sort();
    for (ms, name) in all {
        found.extend(bursts.add_deletion(Stamp::from_ms(ms), Stamp::from_ms(ms), 0, name.as_bytes()));
        assert!(bursts.window.len() < window_max);
    }
    [found, bursts.finish()].concat()
}

fn find(parts: &[Deletions]) -> Vec<String> {
    let line = |burst: &DeletionBurst| format!("{} at {}", burst.prefix.escape_ascii(), burst.stamp.ms());
    find_in(DELETIONS_PER_WINDOW, parts).iter().map(line).collect()
}

#[test]
fn a_tenant_stands_out_with_its_first_deletion_at_any_speed() {
    let backgrounds = [
        Vec::new(),
        usual(300, |at| format!("session:{at}")),
        usual(200, |at| format!("tenant:{}:lock:{at}", 30 + at % 20)),
        usual(100, |at| format!("tenant:{}:lock:{at}", ["ajax", "bolt"][at as usize % 2])),
    ];
    for (number, background) in backgrounds.into_iter().enumerate() {
        assert_eq!(find(std::slice::from_ref(&background)), [""; 0]);
        for prefix in ["tenant:42:", "tenant:acme:"] {
            for speed in [(3000, 0), (500, 2000), (1, 5)] {
                let found = find(&[background.clone(), tenant(prefix, 40_000, speed)]);
                assert_eq!(found, [format!("{prefix} at 40000")], "background {number}, {speed:?}");
            }
        }
    }
}

#[test]
fn two_tenants_are_two_bursts_and_many_are_one() {
    let tenants = |count| Vec::from_iter((0..count).map(|at| tenant(&format!("t:{at}:"), 5000 + at, (3000, 0))));
    assert_eq!(find(&tenants(2)), ["t:0: at 5000", "t:1: at 5001"]);
    assert_eq!(find(&tenants(12)), ["t: at 5000"]);
}

#[test]
fn an_application_that_starts_late_hides_no_tenant() {
    let mut late = usual(200, |at| format!("tenant:{}:lock:{at}", 30 + at % 20));
    late.retain(|(ms, _)| *ms >= 20_000);
    let found = find(&[late, tenant("tenant:42:", 40_000, (100, 10))]);
    assert!(found.len() == 2 && found[1] == "tenant:42: at 40000", "{found:?}");
}

#[test]
fn a_burst_is_reported_once_wherever_windows_end() {
    for from_ms in (10_000..90_000).step_by(13_000) {
        let parts = [usual(300, |at| format!("session:{at}")), tenant("t:7:", from_ms, (100, 10))];
        let mut found = find_in(16_000, &parts);
        found.retain(|burst| burst.stamp.ms() > SECOND_MS);
        assert_eq!(Vec::from_iter(found.iter().map(|it| (it.stamp.ms(), it.keys))), [(from_ms, 3000)]);
    }
}

#[test]
fn a_burst_beyond_its_window_says_so_and_long_names_are_cut() {
    let found = find_in(1000, &[tenant(&"x".repeat(500), 5000, (1, 1))]);
    assert!(
        matches!(&found[..], [DeletionBurst { keys: 1000, may_go_on: true, prefix, .. }] if prefix.len() == KEY_NAME_BYTES_MAX)
    );
    assert_eq!(found[0].end.ms(), 5000 + 2999, "an undo must not keep the deletions beyond the window");
}
