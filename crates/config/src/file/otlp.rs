//! The `tracing:` section.

use std::collections::BTreeMap;

use tidegate_base::common::Ratio;

use super::*;
use crate::error::Problem;
use crate::scalars::url::Url;
use crate::schema::parsers::server_url;
use crate::schema::parsers::{header_name, non_empty};

section! {
    struct Tracing {
        endpoint: Option<Scalar<Url>> => optional(Text(collector_url));
        protocol: Option<OtlpProtocol> => optional(OtlpProtocol::KIND);
        tls: Option<BackendTls> => guard(Section(BackendTls::KEYS), ANY_CA);
        headers: Option<BTreeMap<String, Option<String>>>
            => optional(Kind::Map(header_name, &Kind::Secret(non_empty)));
        timeout: Scalar<Duration> = seconds(10) => optional(TIMEOUT);
        sample: Scalar<Ratio> = Scalar(Ratio::percent(100.0))
            => guard(Kind::Ratio, "every request is traced");
        trust: SamplingTrust = SamplingTrust::TrustedProxies => optional(SamplingTrust::KIND);
        service_name: Option<String> => optional(NON_EMPTY);
    }
}

keywords! { enum OtlpProtocol { Http = "http", Grpc = "grpc" } }

keywords! { enum SamplingTrust { TrustedProxies = "trusted_proxies", All = "all" } }

fn collector_url(text: &str) -> Result<(), Problem> {
    server_url(text, "http://127.0.0.1:4318")
}
