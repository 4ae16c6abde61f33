//! The `compression:` section.

use super::*;
use crate::config::schema::parsers::media_type;
use crate::http::compression::{Coding, CompressionPlan};

section! {
    struct Compression {
        enabled: bool = true => optional(Bool);
        algorithms: Items<Algorithm> = default_algorithms()
            => optional(OneOrMore(&Algorithm::KIND));
        min_size: Scalar<Size> = Scalar(Size(CompressionPlan::default().min_size))
            => optional(Text(any::<Size>));
        /// `None` selects the default compressible types.
        types: Option<Items<String>> => optional(OneOrMore(&Text(media_type)));
    }
}

impl Compression {
    /// A disabled section, which overrides the rule's compression.
    pub(super) fn off() -> Self {
        Compression { enabled: false, ..Compression::default() }
    }
}

fn default_algorithms() -> Items<Algorithm> {
    CompressionPlan::default().codings.into_iter().map(|coding| Some(coding.into())).collect()
}

keywords! {
    enum Algorithm { Zstd = "zstd", Br = "br", Gzip = "gzip" }
    aliases { "brotli" => "br" }
}

impl From<Coding> for Algorithm {
    fn from(coding: Coding) -> Self {
        match coding {
            Coding::Zstd => Algorithm::Zstd,
            Coding::Brotli => Algorithm::Br,
            Coding::Gzip => Algorithm::Gzip,
        }
    }
}

impl From<Algorithm> for Coding {
    fn from(written: Algorithm) -> Self {
        match written {
            Algorithm::Zstd => Coding::Zstd,
            Algorithm::Br => Coding::Brotli,
            Algorithm::Gzip => Coding::Gzip,
        }
    }
}
