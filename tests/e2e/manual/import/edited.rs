//! Gives an application a new backend and a password, both in nginx's configuration and in the imported
//! file. Every URL must follow the edit, although the kept nginx still has the old settings.

use std::fs;

use super::{backends, import, traffic};
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{NGINX, Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{acquire_permit, repo_root};

#[test]
#[ignore = "needs nginx"]
fn every_url_follows_an_edit_of_the_imported_file() {
    let Some(_permit) = acquire_permit(&NGINX) else { return };
    let directory = temp_dir();
    let [users, file] =
        ["users", "kept.conf"].map(|name| path_string(&directory.path().join(name)));
    fs::write(&users, format!("user:{}\n", bcrypt::hash("pass", 4).unwrap())).unwrap();
    let [(_, old), (_, new), (_, other), ..] = backends::start();
    let [original, imported, kept] = [(); 3].map(|()| free_loopback_addr());
    let fixture = fs::read_to_string(repo_root().join("tests/e2e/manual/import/edited.conf"))
        .unwrap()
        .replace("@C", &other);

    let edit = format!("{new}; auth_basic staff; auth_basic_user_file {users}");
    let edited = fixture.replace("@LISTEN", &original.to_string()).replace("@A", &edit);
    let _original = Server::nginx(original, &edited);

    let output = import(
        &["nginx", "--keep-nginx", &file, "--nginx-port", &kept.port().to_string()],
        &fixture.replace("@LISTEN", &imported.to_string()).replace("@A", &old),
    );
    assert!(output.status.success(), "{output:?}");
    let _kept = Server::nginx(kept, &fs::read_to_string(file).unwrap());
    let mut yaml = String::new();
    for line in String::from_utf8_lossy(&output.stdout).replace(&old, &new).lines() {
        yaml += &format!("{line}\n");
        // The other routes must state that they stay public.
        match line.strip_prefix("      - name: ") {
            Some("app") => yaml += &format!("        auth: {{ basic: {users} }}\n"),
            Some(_) => yaml += "        auth: { enabled: false }\n",
            None => {}
        }
    }
    let yaml = yaml.replace("\n      - { name: ", "\n      - { auth: { enabled: false }, name: ");
    let _node = Node::start(Host::local(), "imported", &yaml);

    let mut seen = String::new();
    for request in traffic::requests(&fixture) {
        let (expected, actual) = (request.observe(original), request.observe(imported));
        // Undecoded, these paths belong to `/app/`, so they could bypass its password.
        let is_ambiguous = request.to_string().contains("/app/static%2F");
        if !(actual.starts_with("400") && (is_ambiguous || expected.starts_with("403"))) {
            assert_eq!(actual, expected, "{request}");
        }
        seen += &actual;
    }
    for part in
        ["401 ", "403 ", "@B GET /app/a%20b", "@B GET /app%2Fa", "@C GET /app%2F%2Fstatic/a"]
    {
        assert!(seen.contains(part), "{part} is missing from {seen}");
    }
}
