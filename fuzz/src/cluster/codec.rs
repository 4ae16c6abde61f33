//! foca messages: a header, a member count and the members. The codec can encode whatever it
//! decodes, and the driver distinguishes unknown senders from members and handles the message
//! safely.

use foca::Codec;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tidegate_base::common::time;
use tidegate_cluster::Profile;
use tidegate_cluster::membership::codec::SwimCodec;
use tidegate_cluster::membership::driver::Driver;

use super::datagram::{EPOCH_MS, LOCAL, PEER, identity};

/// Checks that a SWIM `message` round-trips through the codec and triggers at most 8 replies.
pub fn fuzz(message: &[u8]) {
    let mut driver = Driver::new(identity(LOCAL), Profile::Lan, StdRng::seed_from_u64(1));
    let mut codec = SwimCodec::new(identity(LOCAL));
    let mut rest = message;
    if let Ok(header) = codec.decode_header(&mut rest) {
        let mut encoded = Vec::new();
        codec.encode_header(&header, &mut encoded).expect("a decoded header can be encoded");
        assert_eq!(codec.decode_header(&encoded[..]), Ok(header));
        rest = rest.get(2..).unwrap_or_default();
        while let Ok(member) = codec.decode_member(&mut rest) {
            let mut encoded = Vec::new();
            codec.encode_member(&member, &mut encoded).expect("a decoded member can be encoded");
            assert_eq!(codec.decode_member(&encoded[..]), Ok(member));
        }
    }
    driver.mentions_unknown_member(message);
    let _ = driver.receive(time::now(), EPOCH_MS, PEER, message);
    let sent = driver.take_outgoing();
    assert!(sent.len() <= 8, "{} replies to one datagram", sent.len());
}
