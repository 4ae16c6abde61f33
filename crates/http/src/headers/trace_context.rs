//! W3C Trace Context: the `traceparent` and `tracestate` headers, and the sampling decision.

use rand::Rng;
use tidegate_base::common::Ratio;

use super::request_id::hex_digits;
use crate::message::Field;
use crate::message::field_name::equals_lowercase;

const TRACEPARENT_LEN: usize = 55;
const SAMPLED: u8 = 0x01;
/// The trace ID is random. New traces do not set this flag, because it is not part of Level 1.
const RANDOM: u8 = 0x02;
const MAX_STATE_MEMBERS: usize = 32;
/// Applies to each key and each value of `tracestate`.
const MAX_STATE_PART_LEN: usize = 256;

/// Identifies a trace. It is never all zeros.
pub type TraceId = [u8; 16];
/// Identifies a span within its trace. It is never all zeros.
pub type SpanId = [u8; 8];

/// The contents of a `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace that contains the span.
    pub trace_id: TraceId,
    /// The span.
    pub span_id: SpanId,
    /// The known trace flags.
    pub flags: u8,
}

/// Decides which requests are recorded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampler {
    /// Applies to the requests that arrive without a trusted decision.
    pub ratio: Ratio,
    /// Honors the decisions of all clients, in addition to those of trusted proxies.
    pub trusts_all: bool,
}

impl SpanContext {
    /// Returns `None` unless `fields` has exactly one `traceparent`, which is valid.
    pub fn from_fields<'f>(fields: impl Iterator<Item = Field<'f>>) -> Option<Self> {
        let mut copies = fields.filter(|field| is_traceparent(field.name));
        let first = copies.next()?;
        if copies.next().is_some() { None } else { Self::parse(first.value) }
    }

    /// Parses a `traceparent` value. Versions after 0 may append fields, which are ignored.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (text, rest) = value.trim_ascii().split_first_chunk::<TRACEPARENT_LEN>()?;
        // The layout is `version-traceid-spanid-flags`, with 2, 32, 16 and 2 hex digits.
        let ([version], [flags]) = (decode_hex(&text[..2])?, decode_hex(&text[53..])?);
        let (trace_id, span_id) = (decode_hex(&text[3..35])?, decode_hex(&text[36..52])?);
        let context = SpanContext { trace_id, span_id, flags: flags & (SAMPLED | RANDOM) };
        let is_valid = version != 0xff
            && [text[2], text[35], text[52]] == *b"---"
            && rest.first().is_none_or(|next| version > 0 && *next == b'-')
            && context.trace_id != [0; 16]
            && context.span_id != [0; 8];
        is_valid.then_some(context)
    }

    /// The value of `traceparent`, in version 0.
    pub fn traceparent(&self) -> [u8; TRACEPARENT_LEN] {
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        encode_hex(&mut text[3..35], &self.trace_id);
        encode_hex(&mut text[36..52], &self.span_id);
        // The known flags are at most 3, so they change only the last digit.
        text[54] += self.flags;
        text
    }

    /// Whether the span is recorded.
    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// The context of a new span in the same trace.
    pub fn child(&self, rng: &mut impl Rng) -> Self {
        SpanContext { span_id: rng.next_u64().max(1).to_be_bytes(), ..*self }
    }
}

impl Sampler {
    /// Returns the context of a request's server span. It keeps the sampling decision of a trusted
    /// `parent`, and otherwise samples at random. The decision never depends on the trace ID, which
    /// a client can choose.
    pub fn start(
        &self,
        parent: Option<SpanContext>,
        is_trusted_proxy: bool,
        rng: &mut impl Rng,
    ) -> SpanContext {
        let mut context = parent.unwrap_or_else(|| {
            // A trace ID of all zeros is invalid.
            let id = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64().max(1));
            SpanContext { trace_id: id.to_be_bytes(), span_id: [0; 8], flags: 0 }
        });
        if parent.is_none() || !(is_trusted_proxy || self.trusts_all) {
            let threshold = f64::from(self.ratio.fraction()) * (f64::from(u32::MAX) + 1.0);
            let is_sampled = f64::from(rng.next_u32()) < threshold;
            context.flags = context.flags & !SAMPLED | u8::from(is_sampled);
        }
        context.child(rng)
    }
}

/// Calls `inspect` with the hexadecimal form of `id`, or with an empty string if there is none.
pub fn with_trace_id_text<T>(id: Option<&TraceId>, inspect: impl FnOnce(&str) -> T) -> T {
    let Some(id) = id else { return inspect("") };
    let mut digits = [0; 32];
    encode_hex(&mut digits, id);
    inspect(str::from_utf8(&digits).unwrap_or_default())
}

/// Whether the header `name` is `traceparent`.
#[inline]
pub fn is_traceparent(name: &str) -> bool {
    equals_lowercase(name, b"traceparent")
}

/// Whether the header `name` is `tracestate`.
#[inline]
pub fn is_tracestate(name: &str) -> bool {
    equals_lowercase(name, b"tracestate")
}

/// The non-empty members of all `tracestate` headers, which are not validated.
pub fn state_members<'f>(
    fields: impl Iterator<Item = Field<'f>>,
) -> impl Iterator<Item = &'f [u8]> {
    fields
        .filter(|field| is_tracestate(field.name))
        .flat_map(|field| field.value.split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|member| !member.is_empty())
}

/// Whether `fields` has a `tracestate` that is valid and not empty.
pub fn has_valid_state<'f>(fields: impl Iterator<Item = Field<'f>>) -> bool {
    let mut count = 0;
    for member in state_members(fields) {
        count += 1;
        if count > MAX_STATE_MEMBERS || !is_valid_member(member) {
            return false;
        }
    }
    count > 0
}

/// Whether `member` is a valid `key=value` entry of `tracestate` (W3C Trace Context).
fn is_valid_member(member: &[u8]) -> bool {
    let Some(separator) = member.iter().position(|byte| *byte == b'=') else { return false };
    let (key, value) = (&member[..separator], &member[separator + 1..]);
    let may_start_key = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    [key, value].iter().all(|part| (1..=MAX_STATE_PART_LEN).contains(&part.len()))
        && may_start_key(&key[0])
        && key.iter().all(|byte| may_start_key(byte) || b"_-*/@".contains(byte))
        && value.iter().all(|byte| (b' '..=b'~').contains(byte) && *byte != b'=')
}

/// Decodes `2 * N` lowercase digits. It has no branches, which random digits would mispredict.
fn decode_hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let mut is_valid = true;
    for digit in digits {
        is_valid &= digit.is_ascii_digit() | (digit.wrapping_sub(b'a') < 6);
    }
    if !is_valid {
        return None;
    }
    // Only letters have bit 6 set, and the low bits of `a` to `f` are 1 to 6.
    let value = |index: usize| (digits[index] & 0x0f) + 9 * (digits[index] >> 6);
    Some(std::array::from_fn(|index| value(2 * index) << 4 | value(2 * index + 1)))
}

/// Writes `id`, whose length must be a multiple of 4, to `out` as lowercase hex digits.
fn encode_hex(out: &mut [u8], id: &[u8]) {
    for (digits, word) in out.chunks_exact_mut(8).zip(id.as_chunks::<4>().0) {
        digits.copy_from_slice(&hex_digits(u32::from_be_bytes(*word)));
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    const TRACE: &str = "0123456789abcdeffedcba9876543210";
    const SPAN: &str = "1a2b3c4d5e6f7089";

    fn expand(pattern: &str) -> Vec<u8> {
        pattern.replace('T', TRACE).replace('S', SPAN).into_bytes()
    }

    #[test]
    fn later_versions_and_unknown_flags_are_not_forwarded() {
        for (received, sent) in [("00-T-S-01", "00-T-S-01"), ("7e-T-S-fe-more", "00-T-S-02")] {
            let context = SpanContext::parse(&expand(received)).unwrap();
            assert_eq!(context.traceparent().to_vec(), expand(sent));
        }
    }

    #[test]
    fn invalid_or_repeated_traceparent_is_ignored() {
        let zero_ids = [format!("00-{:032}-S-01", 0), format!("00-T-{:016}-01", 0)];
        let patterns = "00-T-S-1 00-T-S-01-x 01-T-S-01x ff-T-S-01 00-T-S-0A 00-T_S-01 0g-T-S-01";
        for pattern in patterns.split(' ').chain(zero_ids.iter().map(String::as_str)) {
            assert_eq!(SpanContext::parse(&expand(pattern)), None, "{pattern}");
        }
        let field = Field { name: "TraceParent", value: &expand("00-T-S-01") };
        assert!(SpanContext::from_fields([field].into_iter()).is_some());
        assert!(SpanContext::from_fields([field; 2].into_iter()).is_none());
    }

    #[test]
    fn one_invalid_member_invalidates_the_state() {
        let is_valid = |text: &str| {
            has_valid_state([Field { name: "tracestate", value: text.as_bytes() }].into_iter())
        };
        assert!(is_valid("a=1 ,,\t7@b=x y") && is_valid(&"a=1,".repeat(32)));
        let (too_many, too_long) = ("a=1,".repeat(33), format!("a={:0257}", 0));
        for text in ["", "a=1,b", "=1", "a=", "A=1", "_a=1", "a==", "a=é", &too_many, &too_long] {
            assert!(!is_valid(text), "{text}");
        }
    }

    #[test]
    fn only_trusted_decisions_override_the_ratio() {
        let mut rng = StdRng::seed_from_u64(1);
        for (parent, is_trusted_proxy, trusts_all, expected) in [
            ("", true, true, 70..=130),
            ("00-T-S-01", false, false, 70..=130),
            ("00-T-S-00", false, false, 70..=130),
            ("00-T-S-01", true, false, 1000..=1000),
            ("00-T-S-00", false, true, 0..=0),
        ] {
            let sampler = Sampler { ratio: Ratio::percent(10.0), trusts_all };
            let parent = SpanContext::parse(&expand(parent));
            let contexts = (0..1000).map(|_| sampler.start(parent, is_trusted_proxy, &mut rng));
            let count = contexts.filter(SpanContext::is_sampled).count();
            assert!(expected.contains(&count), "{parent:?}: {count}");
        }
    }
}
