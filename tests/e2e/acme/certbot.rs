//! The migration guide's steps for a site that `certbot --nginx` has set up.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::ca::{Ca, CaOptions};
use super::client::Connection;
use super::scenario;
use super::site::{Site, TIMEOUT, https, wait_for};
use crate::harness::server::{NGINX, Server, path_string, temp_dir};
use crate::harness::{Requirement, binary, repo_root, run, signal};
use crate::pages::fenced_blocks;

const TOOLS: [Requirement; 3] = [
    NGINX[0],
    Requirement::Tool("certbot", "certbot"),
    Requirement::Tool(
        "/usr/lib/python3/dist-packages/certbot_nginx/__init__.py",
        "python3-certbot-nginx",
    ),
];

#[test]
#[ignore = "release: needs root, Pebble, nginx and certbot"]
fn certbot_renews_after_the_steps_of_the_migration_guide() {
    scenario(&TOOLS, || {
        let mut site = Site::new(1);
        let ca = Ca::start(&CaOptions::default());
        let roots = site.write("roots.pem", &ca.roots_pem);
        let dir = path_string(Path::new(&roots).parent().unwrap());
        let config = site.write("nginx.conf", &format!(
            "daemon off;\npid {dir}/pid;\nevents {{}}\nhttp {{\naccess_log off;\n\
             server {{\nlisten 80;\nserver_name example.com;\nlocation / {{ return 200 hello; }}\n}}\n}}\n"
        ));
        let host = site.host(0);
        let certbot = |line: &str| {
            let mut command = Command::new("certbot");
            command.args(line.split_whitespace().skip(1).filter(|word| *word != "\\"));
            command
                .args(["config", "work", "logs"].map(|kind| format!("--{kind}-dir={dir}/{kind}")));
            command.args([
                "--non-interactive",
                "--no-random-sleep-on-renew",
                "--server",
                &ca.directory(),
            ]);
            command.env("REQUESTS_CA_BUNDLE", &roots).env("no_proxy", "*");
            host.run_inside(|| run(&mut command, TIMEOUT));
        };

        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-c", &config]);
        let nginx = Master(
            host.run_inside(|| Server::launch(command, ([127, 0, 0, 1], 80).into(), temp_dir())),
        );
        certbot(&format!(
            "certbot --nginx --nginx-server-root {dir} -d example.com --agree-tos --register-unsafely-without-email"
        ));
        drop(nginx);

        let rules = run(Command::new(binary()).args(["import", "nginx", &config]), TIMEOUT);
        assert!(rules.contains("cannot renew"), "{rules}");
        site.start(&rules);
        let serial = || {
            Some(Connection::open(https(0), "example.com", &ca.trust).ok()?.certificate().serial)
        };
        let mut current = wait_for("certbot's certificate", serial);

        let blocks = fenced_blocks(&repo_root().join("docs/migrating.md"), "sh");
        let (_, _, step) = blocks.iter().find(|(_, _, text)| text.starts_with("certbot")).unwrap();
        // The second command uses only the saved settings, as certbot's timer does.
        for line in [step.as_str(), "certbot renew --force-renewal"] {
            certbot(line);
            current = wait_for("the renewal", || serial().filter(|serial| *serial != current));
        }
    });
}

/// An nginx master process, which certbot reloads. Killing it would leave its worker running.
struct Master(Server);

impl Drop for Master {
    fn drop(&mut self) {
        let pid = self.0.pid();
        signal(pid, libc::SIGTERM);
        wait_for("nginx exits", || {
            fs::read_to_string(format!("/proc/{pid}/stat"))
                .ok()
                .filter(|stat| stat.contains(") Z "))
        });
    }
}
