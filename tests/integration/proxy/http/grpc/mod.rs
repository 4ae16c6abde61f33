//! gRPC calls between third-party peers, and as raw text where the exact bytes matter.

mod calls;
mod wire_format;
