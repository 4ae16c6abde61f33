//! The `admin:` section.

use super::*;
use crate::scalars::url::Url;
use crate::schema::parsers::{listen_address, origin};

section! {
    struct Admin {
        listen: Scalar<SocketAddr> = Scalar(SocketAddr::from(([127, 0, 0, 1], 9900)))
            => optional(Text(listen_address::<9900>));
        token_file: Option<PathBuf>
            => guard(PATH, "anyone who can reach the admin listener can read its status views");
        read_token_file: Option<PathBuf> => optional(PATH);
        health_endpoint: Option<Scalar<SocketAddr>> => optional(Text(listen_address::<9901>));
        tls: Option<AdminTls> => guard(Section(AdminTls::KEYS), "the token is sent in plaintext");
        trusted_origins: Items<Scalar<Url>> => optional(List(&Text(origin)));
    }
}

section! {
    struct AdminTls {
        cert: Option<PathBuf> => optional(PATH);
        key: Option<PathBuf> => optional(PATH);
    }
}
