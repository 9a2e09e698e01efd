//! Compares `Deletes` with a naive list of intervals.

use bytes::Bytes;

use super::Deletes;

fn hits(deletes: &[(Bytes, Bytes)], key: &Bytes) -> bool {
    deletes.iter().any(|(start, end)| match end.is_empty() {
        true => start == key,
        false => start <= key && key < end,
    })
}

#[test]
fn interval_set_matches_model() {
    let mut random = 1u64;
    let mut key = |most: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005) + 1;
        Bytes::from(vec![(random >> 33 & most) as u8 + 1])
    };
    for _ in 0..500 {
        let (mut deletes, mut list) = (Deletes::default(), Vec::new());
        for n in 0..12 {
            let (start, end) = (key(63), key(63));
            let end = if n % 4 == 0 { Bytes::new() } else { end };
            list.push((start.clone(), end.clone()));
            let mut others = Deletes::default();
            others.add(start, end);
            deletes.add_all(others);
            for byte in 0..=65 {
                let key = Bytes::from(vec![byte]);
                assert_eq!(deletes.hit(&key), hits(&list, &key), "{key:?} in {list:?}");
            }
        }
    }
}
