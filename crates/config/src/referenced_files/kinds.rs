//! The groups of referenced files, by which changes and errors are reported.

use tidegate_net::tls::MaterialError;

use super::material::Material;

/// A group of referenced files whose changes and errors are reported together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// TLS files, users, keys, admin tokens and error pages. They are not part of the digest.
    Credentials,
    /// The `overrides_file` of a rate limit.
    Overrides,
    /// The files of `networks:`.
    Networks,
    /// The databases of `geoip:`. They are not part of the digest.
    GeoIp,
}

/// A file whose previous content stays in use.
#[derive(Debug, PartialEq)]
pub struct FileError {
    /// The group of the file.
    pub kind: FileKind,
    /// The cause, which names the file.
    pub error: MaterialError,
    /// Whether the file is valid, but has been emptied in place.
    pub is_emptied: bool,
}

pub(super) fn kind_of(material: &Material<'_>) -> FileKind {
    match material {
        Material::Overrides(_) => FileKind::Overrides,
        Material::Networks(_) => FileKind::Networks,
        _ => FileKind::Credentials,
    }
}
