//! Translates push/pull streams between versions: frames are decrypted, converted for the receiver,
//! and re-encrypted.

use tidegate_cluster::transport::keyring::Keyring;
use tidegate_cluster::wire::Kind;
use tidegate_cluster::wire::stream::{StreamHalf, StreamHello, stream_halves};

use crate::versions::{NodeVersion, translate};

/// Translates between the two ends of one stream.
#[derive(Debug, Default)]
pub(crate) struct StreamTranslator {
    hellos: Vec<StreamHello>,
    /// The caller's and callee's stream halves, for decrypting and for re-encrypting.
    halves: Option<[[StreamHalf; 2]; 2]>,
}

impl StreamTranslator {
    /// Translates bytes from the caller, or from the callee if `from_callee`, to the version
    /// `sender`. The bytes must be complete hellos and frames, as
    /// machines write them.
    pub(crate) fn translate(
        &mut self,
        from_callee: bool,
        sender: NodeVersion,
        keys: Option<&Keyring>,
        bytes: &[u8],
    ) -> Vec<u8> {
        let Some([readers, writers]) = &mut self.halves else {
            self.hellos.extend(StreamHello::decode(bytes).expect("a hello"));
            if let [caller, callee] = &self.hellos[..] {
                let root = match keys {
                    Some(keyring) if caller.key_id != 0 => Some(keyring.primary().root()),
                    _ => None,
                };
                self.halves =
                    Some([(); 2].map(|()| stream_halves(root.as_ref(), "sim", caller, callee)));
            }
            return bytes.to_vec();
        };
        let direction = usize::from(from_callee);
        let (mut rest, mut out) = (bytes, Vec::new());
        while !rest.is_empty() {
            // The frame is not encrypted with the fabric's keys, so pass it through unchanged.
            let Ok(Some((frame, length))) = readers[direction].decode_frame(rest) else {
                return bytes.to_vec();
            };
            let records = translate(sender, Kind::PushPull, &frame.records);
            writers[direction].encode_frame(frame.more, &records, &mut out);
            rest = &rest[length..];
        }
        out
    }
}
