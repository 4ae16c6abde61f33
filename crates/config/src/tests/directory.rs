//! A directory of files counts as one configuration.

use std::fs;

use super::*;

pub(super) struct Dir(tempfile::TempDir);

impl Dir {
    pub(super) fn with_files(files: &[(&str, &str)]) -> Dir {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
        Dir(dir)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn load(&self) -> Result<Loaded, String> {
        load(self.path()).map_err(|errors| self.shorten(&errors.to_string()))
    }

    /// Removes the directory from the paths in `text`.
    pub(super) fn shorten(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.path().display()), "")
    }
}

const NODE: (&str, &str) = ("00-node.yaml", "workers: 2\nadmin: { token_file: token }\n");
const WEB: (&str, &str) =
    ("10-web.yaml", "rules:\n  - { name: web, listen: \":8080\", backends: [\"127.0.0.1:1\"] }\n");
const DB: (&str, &str) =
    ("20-db.yml", "Rules: { name: db, listen: \":5432\", backends: [\"127.0.0.1:2\"] }\n");

#[test]
fn merges_rules_in_file_name_order() {
    // Files left by editors and ConfigMap mounts are ignored, as are comment-only files.
    let dir = Dir::with_files(&[
        DB,
        WEB,
        NODE,
        ("token", "\u{feff}secret\r\n"),
        ("30-later.yaml", "# rules:\n"),
        (".10-web.yaml.swp", "\0"),
        ("notes.txt", "?"),
    ]);
    let plan = dir.load().unwrap().plan;
    let rules: Vec<_> = plan.rules.iter().map(|rule| rule.name.to_string()).collect();
    assert_eq!(rules, ["web", "db"]);
    assert_eq!(plan.node.admin.token.as_deref(), Some("secret"));

    let single_file_dir = tempfile::tempdir().unwrap();
    let file = single_file_dir.path().join("lb.yaml");
    fs::write(single_file_dir.path().join("token"), "secret").unwrap();
    fs::write(&file, [NODE.1, WEB.1, "  - ", &DB.1["Rules: ".len()..]].concat()).unwrap();
    assert_eq!(load(&file).unwrap().plan.digest, plan.digest);
}

#[test]
fn errors_and_warnings_name_their_file() {
    let dir = Dir::with_files(&[
        ("a.yaml", "log: { level: loud }\n"),
        ("b.yaml", "\nrules:\n  - { name: b, listen: \":1\", listen: \":2\", backends: [x] }\n"),
        ("c.yaml", "rules:\n  - { name: c, listen: \":3\" }\n"),
    ]);
    let errors = dir.load().unwrap_err();
    let locations: Vec<_> = errors.lines().map(|line| line.split(": ").next().unwrap()).collect();
    assert_eq!(locations, ["a.yaml:1:15", "b.yaml:3:30", "b.yaml:3:55", "c.yaml:2:5"], "{errors}");
    assert!(errors.contains("first on line 3"), "{errors}");

    let dir = Dir::with_files(&[
        WEB,
        (
            "b.yaml",
            "rules: { name: b, listen: \":1\", backends: [\"a:1\"], backend_queue: { size: 5 } }\n",
        ),
    ]);
    let loaded = dir.load().unwrap();
    assert!(
        loaded.warnings.iter().all(|warning| warning.format_with_file("x").contains("b.yaml:1:"))
    );
    assert_ne!(loaded.warnings, []);
}

#[test]
fn rejects_duplicate_sections_and_invalid_files() {
    let log = "log: { level: info }\n";
    let dir = Dir::with_files(&[
        WEB,
        ("a.yaml", log),
        ("b.yaml", log),
        ("c.yaml", "- 1\n"),
        ("d.yaml", "a: ["),
    ]);
    let errors = dir.load().unwrap_err();
    let errors: Vec<_> = errors.lines().collect();
    assert_eq!(errors.len(), 3, "{errors:?}");
    assert!(errors[0].starts_with("b.yaml:1:1: `log` is already set in "), "{errors:?}");
    assert!(errors[1].starts_with("c.yaml:1:1: "), "{errors:?}");
    assert!(errors[2].starts_with("d.yaml:"), "{errors:?}");

    let empty = Dir::with_files(&[("lb.conf", log)]).load().unwrap_err();
    assert!(empty.ends_with("add a file with at least `rules:`"), "{empty}");
}
