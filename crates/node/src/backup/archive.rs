//! The container of a backup: a gzip-compressed tar file that starts with the format version and
//! ends with the manifest. The checksum of gzip covers all entries.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

use super::manifest::Manifest;

const VERSION_ENTRY: &str = "tidegate-backup";
const MANIFEST_ENTRY: &str = "manifest.json";
/// Raise the version whenever an older release could not restore an archive completely.
const FORMAT_VERSION: u32 = 1;
/// Maximum uncompressed size, because a restore keeps the contents in memory.
const MAX_BYTES: u64 = 8 << 30;

/// Writes an archive. Its methods block the thread.
pub(super) struct Writer {
    tar: tar::Builder<GzEncoder<File>>,
    pub(super) manifest: Manifest,
}

impl Writer {
    pub(super) fn new(file: File, manifest: Manifest) -> io::Result<Self> {
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::fast()));
        let mut writer = Writer { tar, manifest };
        writer.add(VERSION_ENTRY, format!("{FORMAT_VERSION}\n").as_bytes())?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.append(name, bytes.len() as u64, bytes)
    }

    /// Adds an entry with an unused number to the directory `dir`.
    pub(super) fn add_numbered(&mut self, dir: &str, bytes: &[u8]) -> io::Result<()> {
        self.add(&format!("{dir}/{:08}", self.manifest.entries.len()), bytes)
    }

    pub(super) fn add_file(&mut self, name: &str, file: &File) -> io::Result<()> {
        let before = file.metadata()?;
        self.append(name, before.len(), file.take(before.len()))?;
        let after = file.metadata()?;
        if (after.len(), after.modified()?) != (before.len(), before.modified()?) {
            return Err(io::Error::other(format!("{name} changed while it was read; try again")));
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.add(MANIFEST_ENTRY, &serde_json::to_vec_pretty(&self.manifest)?)?;
        self.tar.finish()?;
        self.tar.get_mut().try_finish()
    }

    fn append(&mut self, name: &str, size: u64, content: impl Read) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.manifest.created_ms / 1000);
        self.manifest.entries.insert(name.to_owned(), size);
        self.tar.append_data(&mut header, name, content)
    }
}

/// Whether `source` starts like a backup of any version. The rest may be damaged.
pub fn has_backup_header(source: impl Read) -> bool {
    let mut start = [0; VERSION_ENTRY.len() + 1];
    MultiGzDecoder::new(source).read_exact(&mut start).is_ok()
        && start.strip_suffix(b"\0") == Some(VERSION_ENTRY.as_bytes())
}

/// Checks the integrity of an archive without keeping its contents, and returns its manifest.
///
/// # Errors
/// The archive is damaged or has another format.
pub fn read_manifest(source: impl Read) -> Result<Manifest, String> {
    read(source, |_, _| Ok(()))
}

/// Like [`read_manifest`], and passes each other entry to `visit`. Its name is a relative path
/// without `..`. The entries are intact only if this function succeeds.
pub(super) fn read(
    source: impl Read,
    mut visit: impl FnMut(&str, &mut dyn Read) -> io::Result<()>,
) -> Result<Manifest, String> {
    let mut stream = MultiGzDecoder::new(source).take(MAX_BYTES);
    let result = read_tar(&mut stream, &mut visit);
    if stream.limit() == 0 {
        return Err(format!("its contents exceed {} GiB", MAX_BYTES >> 30));
    }
    result.map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => error.to_string(),
        _ => format!("it is damaged, truncated or not a backup: {error}"),
    })
}

fn read_tar(
    stream: &mut dyn Read,
    visit: &mut impl FnMut(&str, &mut dyn Read) -> io::Result<()>,
) -> io::Result<Manifest> {
    let mut tar = tar::Archive::new(stream);
    let (mut sizes, mut manifest) = (BTreeMap::new(), Vec::new());
    for entry in tar.entries()? {
        let mut entry = entry?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let is_plain = entry.header().entry_type().is_file()
            && Path::new(&name).components().all(|part| matches!(part, Component::Normal(_)));
        if sizes.is_empty() {
            check_version(&name, &mut entry)?;
        } else if !is_plain || sizes.contains_key(&name) {
            return Err(io::Error::other(format!("the entry {name:?} is invalid")));
        } else if name == MANIFEST_ENTRY {
            entry.read_to_end(&mut manifest)?;
        } else {
            visit(&name, &mut entry)?;
        }
        sizes.insert(name, entry.size());
    }
    // The decoder compares the checksum at the end of the stream.
    io::copy(tar.into_inner(), &mut io::sink())?;
    sizes.remove(MANIFEST_ENTRY).ok_or_else(|| io::Error::other("it has no manifest"))?;
    let manifest: Manifest = serde_json::from_slice(&manifest)?;
    if manifest.entries != sizes {
        return Err(io::Error::other("its entries differ from its manifest"));
    }
    Ok(manifest)
}

fn check_version(name: &str, entry: impl Read) -> io::Result<()> {
    let unsupported = |message: &str| Err(io::Error::new(io::ErrorKind::Unsupported, message));
    if name != VERSION_ENTRY {
        return unsupported(
            "it was not written by `tidegate backup`; to restore a `tar` backup, stop the node \
             and extract the file with `tar`",
        );
    }
    let version: u32 = io::read_to_string(entry)?.trim().parse().map_err(io::Error::other)?;
    if version != FORMAT_VERSION {
        return unsupported(&format!(
            "it has format version {version}, but this binary reads version {FORMAT_VERSION}; \
             upgrade tidegate"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(edit: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut writer = Writer::new(file.reopen().unwrap(), Manifest::default()).unwrap();
        writer.add(&format!("state/{}", "long".repeat(50)), b"content").unwrap();
        edit(&mut writer);
        writer.finish().unwrap();
        std::fs::read(file.path()).unwrap()
    }

    #[test]
    fn truncation_and_a_wrong_checksum_are_detected() {
        let mut bytes = archive(|_| ());
        assert!(has_backup_header(&bytes[..]) && read_manifest(&bytes[..]).is_ok());
        for length in 0..bytes.len() {
            assert!(read_manifest(&bytes[..length]).is_err(), "{length} bytes");
        }
        let checksum = bytes.len() - 8;
        bytes[checksum] ^= 1;
        assert!(read_manifest(&bytes[..]).is_err());
    }

    #[test]
    fn lost_entry_is_detected() {
        let bytes = archive(|writer| _ = writer.manifest.entries.insert("lost".to_owned(), 1));
        assert!(read_manifest(&bytes[..]).unwrap_err().contains("differ from its manifest"));
    }

    #[test]
    fn links_and_paths_outside_the_archive_are_rejected() {
        use tar::EntryType::{Regular, Symlink};
        for (name, kind) in [("state/../../a", Regular), ("/a", Regular), ("state/a", Symlink)] {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_cksum();
            let bytes = archive(|writer| writer.tar.append(&header, io::empty()).unwrap());
            assert!(read_manifest(&bytes[..]).unwrap_err().contains("is invalid"), "{name}");
        }
    }

    #[test]
    fn newer_format_and_plain_tar_get_a_hint() {
        for (name, hint) in [(VERSION_ENTRY, "upgrade tidegate"), ("etc/", "with `tar`")] {
            assert!(check_version(name, &b"2\n"[..]).unwrap_err().to_string().contains(hint));
        }
    }
}
