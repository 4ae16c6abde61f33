//! A keys file keeps its keys when it is rewritten or edited, and an invalid file adds no key.

use tidegate_base::auth::api_keys::{ApiKeys, KeyHash, edit};

/// Reads `bytes` as a keys file.
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(Err(invalid)) = ApiKeys::read(bytes, bytes.len() as u64) {
        assert_eq!(ApiKeys::parse("").unwrap().without_revoked(invalid), None);
    }
    let Ok(keys) = ApiKeys::parse(&text) else { return };
    // The file cannot contain its own hash, so this key is new.
    let hash = KeyHash::of(text.as_bytes());
    let expiry = [("expires".to_owned(), "2030-01-31".to_owned())];
    let Ok(added) = edit::add(&text, "#a,\"b", hash, &expiry) else { return };
    let more = ApiKeys::parse(&added).unwrap();
    assert_eq!(more.verify(text.as_bytes()).unwrap().key_user(), Some("#a,\"b"));
    assert!(ApiKeys::parse(&more.to_text()).unwrap().rows().eq(more.rows()));
    let (revoked, count) = edit::revoke(&added, None, Some(&hash.id()), 0).unwrap();
    assert_eq!((ApiKeys::parse(&revoked).unwrap().count(), count), (keys.count(), 1));
    let (reinstated, _) = edit::reinstate(&revoked, None, Some(&hash.id()), 0).unwrap();
    assert!(ApiKeys::parse(&reinstated).unwrap().listed().eq(more.listed()));
}

/// Valid files with each separator.
pub fn seeds() -> Vec<Vec<u8>> {
    let hash = KeyHash::of(b"test");
    let text = format!("user,sha256,plan,expires\nacme,{hash},\"pro\",2030-01-31 12:00:00+02\n");
    [",", ";", "\t"].map(|separator| text.replace(',', separator).into_bytes()).into()
}
