//! The hash that `htpasswd` writes unless it is told otherwise (`$apr1$`), and `openssl passwd -1`
//! (`$1$`): a thousand rounds of MD5, by Poul-Henning Kamp.

use md5::{Digest as _, Md5};

pub(super) const ALPHABET: &[u8; 64] =
    b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The last part of the hash. `magic` is `$apr1$` or `$1$`; of `salt` count 8 bytes.
pub fn md5_crypt(password: &[u8], salt: &[u8], magic: &str) -> [u8; 22] {
    let salt = &salt[..salt.len().min(8)];
    let digest = |parts: &[&[u8]]| {
        let mut digest = Md5::new();
        parts.iter().for_each(|part| digest.update(part));
        <[u8; 16]>::from(digest.finalize())
    };
    let between = digest(&[password, salt, password]);
    let mut first = Md5::new();
    first.update(password);
    first.update(magic);
    first.update(salt);
    for piece in password.chunks(16) {
        first.update(&between[..piece.len()]);
    }
    let mut bits = password.len();
    while bits > 0 {
        first.update(if bits & 1 == 1 { &[0] } else { &password[..1] });
        bits >>= 1;
    }
    let mut last = <[u8; 16]>::from(first.finalize());
    for round in 0..1000 {
        let (one, other) =
            if round % 2 == 1 { (password, &last[..]) } else { (&last[..], password) };
        let salt = if round % 3 == 0 { &[][..] } else { salt };
        let again = if round % 7 == 0 { &[][..] } else { password };
        last = digest(&[one, salt, again, other]);
    }
    encode(&last)
}

/// Three bytes are four signs, the lowest bits first.
fn encode(digest: &[u8; 16]) -> [u8; 22] {
    const ORDER: [[usize; 3]; 5] = [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]];
    let mut out = [0; 22];
    let groups = ORDER.iter().map(|places| {
        places.iter().fold(0, |bits: u32, place| bits << 8 | u32::from(digest[*place]))
    });
    for (signs, mut bits) in out.chunks_mut(4).zip(groups.chain([digest[11].into()])) {
        for sign in signs {
            *sign = ALPHABET[bits as usize & 63];
            bits >>= 6;
        }
    }
    out
}
