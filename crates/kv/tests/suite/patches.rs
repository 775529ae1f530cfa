//! Small changes of strings are stored as patches. They must log little, and give the same replies as whole chunks.

use bytes::Bytes;
use dstore_resp::{Reply, resolve};
use dstore_storage::WriteOp;
use dstore_storage::layout::{chunk, key};
use dstore_testkit::requests::Random;

use crate::support::{Store, setting, words};

/// The mean bytes of keys and values that the requests log, among those that log any.
fn mean_logged_bytes(store: &mut Store, lines: impl Iterator<Item = String>) -> usize {
    let (mut bytes, mut writes) = (0, 0);
    for args in lines.map(|line| words(&line)) {
        let effects = store.log_with_effects(resolve(&args).unwrap(), &args).1;
        let value_bytes = |op: &WriteOp| if let WriteOp::Put { value, .. } = op { value.len() } else { 0 };
        bytes += effects.iter().map(|op| op.key().unwrap().len() + value_bytes(op)).sum::<usize>();
        writes += usize::from(!effects.is_empty());
    }
    bytes / writes
}

#[test]
fn setbit_and_pfadd_log_a_few_hundred_bytes() {
    let (store, mut random) = (&mut Store::new(1_000), Random(1));
    let mut means = Vec::new();
    for len in [10_000, 60_000, 1 << 20] {
        store.run(&["set".into(), "bits".into(), Bytes::from(vec![0; len])]);
        let lines = (0..20_000).map(|_| format!("setbit bits {} 1", random.below(8 * len as u64)));
        means.push(mean_logged_bytes(store, lines));
    }
    means.push(mean_logged_bytes(store, (0..50_000).map(|bit| format!("setbit growing {} 1", 40_000 + 5 * bit))));
    mean_logged_bytes(store, (0..5_000).map(|item| format!("pfadd visitors {item}")));
    means.push(mean_logged_bytes(store, (5_000..50_000).map(|item| format!("pfadd visitors {item}"))));
    assert!(means.iter().all(|mean| *mean < 500), "{means:?}");
}

#[test]
fn a_short_string_returns_to_its_head_while_a_feed_may_need_its_value() {
    for line in ["setbit bits 9 1", "append bits x", "expire bits 100", "copy bits copy", "rename bits copy"] {
        let store = &mut Store::new(1_000);
        store.run(&["set".into(), "bits".into(), Bytes::from(vec![0; 10_000])]);
        store.run(&words("setbit bits 1 1"));
        store.run(&words("setbit bits 2 1"));
        assert!(store.data.heads()[0].2.chunked.is_some());
        store.is_watched = true;
        store.run(&words(line));
        let (_, _, head, value) = store.data.heads().pop().unwrap();
        assert!(head.chunked.is_none() && value[0] == 0b0110_0000, "{line}");
        store.data.check(true);
    }
}

fn draw(random: &mut Random) -> String {
    let [key, other] = [(); 2].map(|()| ["a", "b", "c"][random.below(3) as usize]);
    // Most writes meet near the ends of a few chunks, so that their patches fill.
    let at = [0, 16_300, 49_000, 81_800, 17 << 20][random.below(if key == "c" { 5 } else { 4 }) as usize]
        + random.below(300);
    let (bit, item) = (8 * at + random.below(8), random.below(1 << 40));
    match random.below(400) {
        0 => format!("del {key}"),
        1 => format!("copy {key} {} replace", if other == "c" { "c" } else { "d" }),
        2 if key != "c" && other != "c" => format!("bitop or {key} {key} {other}"),
        3 => format!("digest {key}"),
        4 => format!("bitcount {key}"),
        5 => format!("bitpos {key} 1 {at}"),
        6 if key != "c" => format!("get {key}"),
        7 => format!("expire {key} 1000000"),
        8 => format!("setrange {key} {at} {}", "x".repeat(1 + random.below(40_000) as usize)),
        9 => format!(
            "pfadd h {}",
            Vec::from_iter((0..random.below(1_500)).map(|more| (item + more).to_string())).join(" ")
        ),
        10 => ["get h", "pfmerge h", "pfmerge m h", "pfcount h m", "dump h"][random.below(5) as usize].to_owned(),
        11..20 => "pfcount h".to_owned(),
        20..100 => format!("pfadd h {item} {}", item + 1),
        100..120 => format!("append {key} {item}"),
        120..150 => format!("setrange {key} {at} {item}"),
        150..180 => format!("getrange {key} {at} {}", at + random.below(20_000)),
        180..230 => format!("bitfield {key} incrby u13 {bit} 77 get i64 {} set u8 {bit} 3", bit / 16 * 16),
        230..260 => format!("getbit {key} {bit}"),
        _ => format!("setbit {key} {bit} {}", random.below(2)),
    }
}

/// Writes all patches into their chunks.
fn fold_patches(store: &mut Store) {
    let patch_index = |key: &[u8]| chunk::decode(key::decode(key).ok()?.sub)?.1.checked_sub(chunk::PATCH_INDEX);
    for (key, patch) in Vec::from_iter(store.data.0.extract_if(.., |key, _| patch_index(key).is_some())) {
        let chunk_key = [&key[..key.len() - 4], &patch_index(&key).unwrap().to_be_bytes()].concat();
        let mut chunk = store.data.0.get(&chunk_key).map_or_else(Vec::new, |chunk| chunk.to_vec());
        for entry in patch.chunks(3) {
            let offset = usize::from(u16::from_be_bytes([entry[0], entry[1]]));
            chunk.resize(chunk.len().max(offset + 1), 0);
            chunk[offset] = entry[2];
        }
        store.data.0.insert(chunk_key, chunk.into());
    }
}

#[test]
fn patches_change_no_reply_and_leave_nothing_behind() {
    let seed = setting("KV_SEED", 1);
    let (mut patched, mut plain, mut random) = (Store::new(1_000), Store::new(1_000), Random(seed));
    for step in 1..=20_000 {
        patched.is_watched = random.below(50) == 0;
        let line = draw(&mut random);
        let reply = patched.run(&words(&line));
        assert!(reply == plain.run(&words(&line)), "KV_SEED={seed}, step {step}: {line}");
        fold_patches(&mut plain);
        assert!(!matches!(&reply, Reply::Error(_)) || line.starts_with("copy"), "{line}: {reply:?}");
        if step % 2_000 == 0 {
            let values =
                |store: &Store| Vec::from_iter(store.data.heads().into_iter().map(|(_, key, _, value)| (key, value)));
            assert!(values(&patched) == values(&plain), "KV_SEED={seed}, step {step}");
            patched.data.check(true);
        }
    }
    assert!(patched.data.heads().iter().any(|(.., head, _)| head.chunked.is_some_and(|chunked| chunked.is_patched())));
    patched.run(&words("del a b c d h m"));
    patched.data.check(true);
}
