//! The `discovery:` section.

use super::*;
use crate::error::Problem;
use crate::scalars::url::Url;
use crate::schema::parsers::non_empty;
use crate::schema::parsers::server_url;

section! {
    struct Discovery {
        kubernetes: Option<KubernetesApi> => optional(Section(KubernetesApi::KEYS));
        consul: Option<ConsulApi> => optional(Section(ConsulApi::KEYS));
        empty_grace: Scalar<Duration> = seconds(30) => optional(DURATION);
    }
}

section! {
    struct KubernetesApi {
        server: Option<Scalar<Url>> => optional(Text(kubernetes_url));
        ca: Option<PathBuf> => guard(PATH, "the default CAs are trusted");
        token_file: Option<PathBuf> => optional(PATH);
        cert: Option<PathBuf> => optional(PATH);
        key: Option<PathBuf> => optional(PATH);
    }
}

section! {
    struct ConsulApi {
        address: Option<Scalar<Url>> => optional(Text(consul_url));
        ca: Option<PathBuf> => guard(PATH, "the default CAs are trusted");
        token_file: Option<PathBuf> => optional(PATH);
        cert: Option<PathBuf> => optional(PATH);
        key: Option<PathBuf> => optional(PATH);
        datacenter: Option<String> => optional(Text(non_empty));
    }
}

fn kubernetes_url(text: &str) -> Result<(), Problem> {
    server_url(text, "https://10.0.0.1:6443")
}

fn consul_url(text: &str) -> Result<(), Problem> {
    server_url(text, "http://127.0.0.1:8500")
}
