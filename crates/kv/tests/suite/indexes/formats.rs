//! A section of an older segment format is never read: the index is built again. `tests/releases` has real sections of that kind.

use dstore_storage::layout::index::SectionId;

use super::*;

#[test]
fn a_section_with_another_fingerprint_is_replaced_and_searches_stay_exact() {
    let mut world = World::of("SCHEMA t TEXT g TAG");
    world.load(0..30);
    let indexed = world.documents_read("dog");
    let id = world.store.data.0.keys().find_map(|key| SectionId::of_manifest(key)).unwrap().index;
    let is_old = |key: &[u8]| key.starts_with(&[tag::INDEX]) && key.windows(id.len()).any(|it| it == [7; 16]);
    let records = &mut world.store.data.0;
    for (mut key, record) in Vec::from_iter(records.extract_if(vec![tag::INDEX].., |_, _| true)) {
        let at = key.windows(id.len()).position(|it| it == id).unwrap();
        key[at..at + id.len()].fill(7);
        records.insert(key, record);
    }
    world.leaders[0] = world.elect(owner().span);
    assert_eq!((indexed, world.documents_read("dog"), world.disagreements()), (0, 30, 0));
    for step in 0.. {
        // Each reply is compared with that of a store without sections.
        world.write(&format!("HSET d{} t dog", step % 3));
        world.write("FT.SEARCH i dog WITHSCORES");
        if step == 20 || !world.advance(0) {
            break;
        }
    }
    world.rest();
    assert_eq!((world.documents_read("dog"), world.leaders[0].indexer.len(), world.disagreements()), (0, 1, 0));
    assert!(!world.store.data.0.keys().any(|key| is_old(key)));
}
