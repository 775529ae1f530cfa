//! [`join`]: concatenates short byte strings into a single allocation.

use bytes::Bytes;

/// Concatenates the parts. A short result uses one allocation, however often it is cloned and sliced. `Bytes` made from
/// a vector would need a second allocation for its reference count at the first clone.
pub fn join(parts: &[&[u8]]) -> Bytes {
    // The sizes are the allocator's size classes minus the reference count.
    match parts.iter().map(|part| part.len()).sum() {
        0..=56 => joined::<56>(parts),
        57..=88 => joined::<88>(parts),
        89..=120 => joined::<120>(parts),
        121..=152 => joined::<152>(parts),
        153..=184 => joined::<184>(parts),
        185..=248 => joined::<248>(parts),
        249..=312 => joined::<312>(parts),
        313..=376 => joined::<376>(parts),
        377..=504 => joined::<504>(parts),
        505..=632 => joined::<632>(parts),
        // A separate reference count is negligible here.
        _ => Bytes::from(parts.concat()),
    }
}

fn joined<const N: usize>(parts: &[&[u8]]) -> Bytes {
    let mut memory = [0; N];
    let mut end = 0;
    for part in parts.iter().filter(|part| !part.is_empty()) {
        memory[end..end + part.len()].copy_from_slice(part);
        end += part.len();
    }
    let mut joined = Bytes::from_owner(memory);
    joined.truncate(end);
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_every_length_come_back_joined() {
        for length in 0..700 {
            let (first, second) = (vec![b'a'; length / 3], vec![b'b'; length - length / 3]);
            assert_eq!(join(&[&first, b"", &second]), [first, second].concat());
        }
        assert!(join(&[]).is_empty());
    }
}
