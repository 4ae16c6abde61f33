//! Translates push/pull streams between versions: frames are decrypted, converted for the receiver,
//! and re-encrypted.

use tidegate::cluster::transport::keyring::Keyring;
use tidegate::cluster::wire::Kind;
use tidegate::cluster::wire::stream::{StreamHalf, StreamHello, stream_halves};

use crate::versions::{NodeVersion, translate};

/// Translates between the two ends of one stream.
#[derive(Debug, Default)]
pub(crate) struct StreamTranslator {
    hellos: Vec<StreamHello>,
    /// The caller's and callee's stream halves, for decrypting and for re-encrypting.
    halves: Option<[[StreamHalf; 2]; 2]>,
}

impl StreamTranslator {
    /// Translates bytes from the caller, or from the callee if `called`, between the `versions` of
    /// the sender and receiver. The bytes must be complete hellos and frames, as machines write
    /// them.
    pub(crate) fn translate(
        &mut self,
        called: bool,
        versions: [NodeVersion; 2],
        keys: Option<&Keyring>,
        bytes: &[u8],
    ) -> Vec<u8> {
        let Some([opened, sealed]) = &mut self.halves else {
            self.hellos.extend(StreamHello::read(bytes).expect("a hello"));
            if let [caller, called] = &self.hellos[..] {
                let root = keys.filter(|_| caller.key != 0).map(|ring| ring.first().root());
                self.halves =
                    Some([(); 2].map(|()| stream_halves(root.as_ref(), "sim", caller, called)));
            }
            return bytes.to_vec();
        };
        let half = usize::from(called);
        let (mut rest, mut out) = (bytes, Vec::new());
        while !rest.is_empty() {
            // The frame is not encrypted with the fabric's keys, so pass it through unchanged.
            let Ok(Some((frame, length))) = opened[half].take(rest) else { return bytes.to_vec() };
            let records = translate(versions, Kind::PushPull, &frame.records);
            sealed[half].put(frame.more, &records, &mut out);
            rest = &rest[length..];
        }
        out
    }
}
