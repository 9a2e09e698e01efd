//! Targets for operator-supplied files: snapshots and tuning profiles.

use server::backup::bbolt::{Cursor, Database};
use tuning::Profile;

pub fn database(bytes: &[u8]) {
    let Ok(database) = Database::open(bytes, bytes.len() as u64) else {
        return;
    };
    let Ok(buckets) = database.buckets() else {
        return;
    };
    for (_, bucket) in buckets {
        let Ok(mut cursor) = Cursor::new(&database, &bucket) else {
            return;
        };
        while let Ok(Some(_)) = cursor.next() {}
    }
}

pub fn profile(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(profile) = Profile::parse("fuzz", &text) {
        assert!(Profile::parse("again", &profile.to_toml()).is_ok());
    }
}
