//! The `compression:` section.

use serde::{Deserialize, Serialize};

use super::{Items, Scalar};
use crate::config::scalars::Size;
use crate::http::compression::{ContentEncoding, CompressionPlan};

/// Compression settings of a rule or route.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Compression {
    pub(in crate::config) enabled: bool,
    pub(in crate::config) algorithms: Items<Algorithm>,
    pub(in crate::config) min_size: Scalar<Size>,
    /// `None` selects the default compressible types.
    pub(in crate::config) types: Option<Items<String>>,
}

impl Compression {
    /// A disabled section, which overrides the rule's compression.
    pub(super) fn off() -> Self {
        Compression { enabled: false, ..Compression::default() }
    }
}

impl Default for Compression {
    fn default() -> Self {
        let plan = CompressionPlan::default();
        Compression {
            enabled: true,
            algorithms: plan.encodings.into_iter().map(|coding| Some(coding.into())).collect(),
            min_size: Scalar(Size(plan.min_size)),
            types: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum Algorithm {
    Zstd,
    Br,
    Gzip,
}

impl From<ContentEncoding> for Algorithm {
    fn from(coding: ContentEncoding) -> Self {
        match coding {
            ContentEncoding::Zstd => Algorithm::Zstd,
            ContentEncoding::Brotli => Algorithm::Br,
            ContentEncoding::Gzip => Algorithm::Gzip,
        }
    }
}

impl From<Algorithm> for ContentEncoding {
    fn from(written: Algorithm) -> Self {
        match written {
            Algorithm::Zstd => ContentEncoding::Zstd,
            Algorithm::Br => ContentEncoding::Brotli,
            Algorithm::Gzip => ContentEncoding::Gzip,
        }
    }
}
