//! Compares random sets of locations in nginx with their import. No spelling of a URL may reach another
//! location, pass a restriction, or arrive at the backend as another path.
//!
//! `LOCATIONS_SEED` selects the first seed, and `LOCATIONS_ROUNDS` the number of consecutive seeds.

mod generate;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::{env, fs};

use generate::{SITES_PER_BATCH, Site};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tidegate_test_support::response::Response;

use super::{backends, import};
use crate::harness::acquire_permit;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{NGINX, Server, free_loopback_addr, path_string, temp_dir};

const SITES_PER_ROUND: usize = 20;
const URLS_PER_SITE: usize = 80;

/// How a configuration is imported and run.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    /// The import as it is. Untranslatable locations are closed.
    Alone,
    /// With `--keep-nginx`.
    KeepingNginx,
    /// With `--keep-nginx` and without the ambiguity check, which could hide a wrong route.
    Lenient,
}

/// What a client and the backend saw of one request.
#[derive(Debug, PartialEq)]
struct Outcome {
    status: u16,
    /// The number of the location that forwarded the request.
    location: Option<String>,
    /// The segments of the forwarded path or of a redirect's target, as a decoding server reads them.
    segments: Vec<String>,
}

#[test]
#[ignore = "needs nginx"]
fn no_url_reaches_another_location_or_passes_a_restriction() {
    let Some(_permit) = acquire_permit(&NGINX) else { return };
    let setting = |name| env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first_seed = setting("LOCATIONS_SEED").unwrap_or(1);
    let [(_, backend), ..] = backends::start();
    for seed in first_seed..first_seed + setting("LOCATIONS_ROUNDS").unwrap_or(1) {
        println!("LOCATIONS_SEED={seed}");
        compare_round(&mut StdRng::seed_from_u64(seed), &backend);
    }
}

fn compare_round(rng: &mut StdRng, backend: &str) {
    let directory = temp_dir();
    let [users, kept_file] =
        ["users", "kept.conf"].map(|name| path_string(&directory.path().join(name)));
    fs::write(&users, format!("user:{}\n", bcrypt::hash("pass", 4).unwrap())).unwrap();
    let sites =
        Vec::from_iter((0..SITES_PER_ROUND).map(|index| Site::new(index, URLS_PER_SITE, rng)));
    let configuration = |sites: &[Site]| {
        let servers: String = sites.iter().map(|site| site.server.as_str()).collect();
        format!("http {{\nauth_basic_user_file {users};\n{servers}}}").replace("@A", backend)
    };

    let original = free_loopback_addr();
    let text = configuration(&sites).replace("@LISTEN", &original.to_string());
    let _original = Server::nginx(original, &text);
    let expected = observe_all(original, &sites);
    for setup in [Setup::Alone, Setup::KeepingNginx, Setup::Lenient] {
        let mut actual = Vec::new();
        for batch in sites.chunks(SITES_PER_BATCH) {
            actual.extend(observe_import(setup, batch, &configuration(batch), &kept_file));
        }
        compare(setup, &sites, &expected, &actual);
    }
}

/// Imports `text`, which is the configuration of `sites`, and requests their URLs from the result.
fn observe_import(setup: Setup, sites: &[Site], text: &str, kept_file: &str) -> Vec<Outcome> {
    let [imported, kept] = [(); 2].map(|()| free_loopback_addr());
    let port = kept.port().to_string();
    let arguments = ["nginx", "--keep-nginx", kept_file, "--nginx-port", &port];
    let keeps_nginx = setup != Setup::Alone;
    let output = import(
        if keeps_nginx { &arguments[..] } else { &arguments[..1] },
        &text.replace("@LISTEN", &imported.to_string()),
    );
    assert!(output.status.success() || !keeps_nginx, "{}", String::from_utf8_lossy(&output.stderr));
    let mut yaml = String::from_utf8(output.stdout).unwrap();
    if setup == Setup::Lenient {
        yaml = without_ambiguity_check(&yaml);
    }
    let _kept = keeps_nginx.then(|| Server::nginx(kept, &fs::read_to_string(kept_file).unwrap()));
    let _node = Node::start(Host::local(), "imported", &yaml);
    observe_all(imported, sites)
}

/// Adds `reject_ambiguous: false` next to `match_path`, in a block or a flow mapping.
fn without_ambiguity_check(yaml: &str) -> String {
    const KEY: &str = "match_path: decoded";
    let line =
        yaml.lines().find(|line| line.contains(KEY)).expect("the rule matches decoded paths");
    let separator = match line.strip_suffix(KEY) {
        Some(margin) => format!("\n{margin}"),
        None => ", ".to_owned(),
    };
    yaml.replace(KEY, &format!("{KEY}{separator}reject_ambiguous: false"))
}

/// Fails if an outcome differs, unless tidegate rejected the request. Also fails if it rejected so many
/// requests that the comparison shows little.
fn compare(setup: Setup, sites: &[Site], expected: &[Outcome], actual: &[Outcome]) {
    let requests = sites.iter().flat_map(|site| site.urls.iter().map(move |url| (site, url)));
    let mut differences = Vec::new();
    let (mut encoded, mut encoded_and_equal, mut restricted_and_equal) = (0, 0, 0);
    for ((site, url), (expected, actual)) in requests.zip(expected.iter().zip(actual)) {
        let is_equal = expected == actual;
        let is_closed = actual.status == 503 && setup == Setup::Alone && !site.is_translatable;
        if !is_equal && actual.status != 400 && !is_closed {
            let server = &site.server;
            differences.push(format!("{url}\nnginx: {expected:?}\ntidegate: {actual:?}\n{server}"));
        }
        if expected.status == 200 && url.contains('%') && !is_closed {
            encoded += 1;
            encoded_and_equal += usize::from(is_equal);
        }
        restricted_and_equal += usize::from(is_equal && matches!(actual.status, 401 | 403 | 410));
    }
    println!(
        "{setup:?}: {} URLs; {encoded_and_equal} of {encoded} encoded URLs that nginx forwards are \
         forwarded alike; both proxies deny {restricted_and_equal}",
        expected.len()
    );
    let examples = differences[..differences.len().min(5)].join("\n");
    assert!(
        differences.is_empty(),
        "{setup:?}: {} differences, such as\n{examples}",
        differences.len()
    );
    let min_percent = if setup == Setup::Lenient { 90 } else { 70 };
    assert!(encoded_and_equal * 100 >= encoded * min_percent, "too many URLs were rejected");
    assert!(encoded_and_equal >= expected.len() / 10, "too few URLs were forwarded");
    assert!(restricted_and_equal >= expected.len() / 20, "too few URLs met a restriction");
}

fn observe_all(proxy: SocketAddr, sites: &[Site]) -> Vec<Outcome> {
    let of_site =
        |site: &Site| Vec::from_iter(site.urls.iter().map(|url| observe(proxy, site, url)));
    sites.iter().flat_map(of_site).collect()
}

fn observe(proxy: SocketAddr, site: &Site, url: &str) -> Outcome {
    let mut stream = TcpStream::connect(proxy).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    let request = format!("GET {url} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", site.host);
    stream.write_all(request.as_bytes()).unwrap();
    let mut message = Vec::new();
    stream.read_to_end(&mut message).unwrap();
    let response = Response::parse(&message);
    let body = String::from_utf8_lossy(&response.body);
    // nginx makes a redirect absolute.
    let redirect = response.joined("location");
    let redirect = redirect.trim_start_matches("http://").trim_start_matches(|c: char| c != '/');
    let forwarded = body.strip_prefix("@A GET ").and_then(|rest| rest.split(' ').next());
    let location =
        body.split_once("x-test-location: ").and_then(|(_, rest)| rest.split('"').next());
    Outcome {
        status: response.status,
        location: location.map(str::to_owned),
        segments: segments(forwarded.unwrap_or(redirect)),
    }
}

/// Decodes `path` once, and resolves its segments.
fn segments(path: &str) -> Vec<String> {
    let mut pieces = path.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).unwrap());
        bytes.extend(rest.bytes());
    }
    let mut segments = Vec::new();
    for segment in bytes.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => _ = segments.pop(),
            name => segments.push(name.escape_ascii().to_string()),
        }
    }
    segments
}
