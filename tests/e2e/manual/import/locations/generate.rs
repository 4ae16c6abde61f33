//! Generates nginx servers with overlapping locations, and spellings of URLs near those locations.

use std::collections::HashSet;

use rand::RngExt;
use rand::rngs::StdRng;

/// The number of sites in one configuration. A small configuration starts quickly on a loaded host.
pub(super) const SITES_PER_BATCH: usize = 4;
/// The segments of locations and URLs. There are few of them, so that locations overlap.
const NAMES: [&str; 12] =
    ["a", "a", "a", "ab", "b", "b", "x.php", ".git", "my doc", "é", "50%", "a;v"];
/// The expressions of locations. `@P` stands for a path, and `@N` for a segment.
const REGEXES: [&str; 16] = [
    "^@P",
    "^@P$",
    "^@P/",
    "^@P(/|$)",
    "^@P/[^/]+$",
    "^@P/.+/@N$",
    "^@P/(.*)$",
    "^@P.@N",
    "^/[^/]+/@N",
    "/@N$",
    r"\b@N\b",
    r"\.php$",
    r"\.(php|git)(/|$)",
    r"/\.(?!git).*",
    r"\s",
    r"[^\x20-\x7e]",
];
/// The directives that restrict a proxied location.
const GUARDS: [&str; 3] = ["deny all;", "allow 10.0.0.1; deny all;", "auth_basic staff;"];
/// Spellings of a slash. The last two are text to nginx.
const SLASHES: [&str; 14] = [
    "%2F",
    "%2F",
    "%2f",
    "//",
    "/%2F",
    "/./",
    "/%2e/",
    "/.%2F",
    "%2F.%2F",
    "/z/../",
    "/z/%2e%2E/",
    "/z%2Fz/../../",
    "%252F",
    "%5C",
];
/// Spellings of a slash that tidegate rejects.
const REJECTED_SLASHES: [&str; 4] = ["/z%2F..%2F", "/z//../", "/z/..;/", "/../"];
/// Text after a segment.
const SUFFIXES: [&str; 12] =
    ["%0A", "%0A", "%0a%0A", "%0Ab", "%FF", "%25", "%2541", "%250A", ";x", "%3Bx", "%20", "é"];

/// A `server` block, and the URLs to request from it.
pub(super) struct Site {
    pub(super) host: String,
    pub(super) server: String,
    pub(super) urls: Vec<String>,
    /// Whether the importer must translate every location, and so may close none.
    pub(super) is_translatable: bool,
}

/// The state of the generator for one site.
struct Generator<'r> {
    rng: &'r mut StdRng,
    /// The paths that the locations name.
    paths: Vec<String>,
    /// The prefixes, each with whether it has `^~`.
    prefixes: Vec<(String, bool)>,
    allows_nested_regexes: bool,
}

impl Site {
    pub(super) fn new(index: usize, url_count: usize, rng: &mut StdRng) -> Site {
        // Every batch needs a location that stays with nginx.
        let allows_nested_regexes = index.is_multiple_of(SITES_PER_BATCH);
        let mut generator =
            Generator { rng, paths: Vec::new(), prefixes: Vec::new(), allows_nested_regexes };
        let mut locations = generator.locations("", 0);
        if allows_nested_regexes {
            locations += "location /z/ { return 410; location ~ php { deny all; } }\n";
        }
        locations += &format!("location / {{ {} }}\n", generator.action(None));
        let host = format!("site{index}.test");
        Site {
            server: format!("server {{\nlisten @LISTEN; server_name {host};\n{locations}}}\n"),
            host,
            urls: (0..url_count).map(|_| generator.url()).collect(),
            is_translatable: !allows_nested_regexes
                && !generator.has_prefix_below_priority_prefix(),
        }
    }
}

impl Generator<'_> {
    /// Generates the locations inside the prefix `parent`.
    fn locations(&mut self, parent: &str, depth: usize) -> String {
        let count =
            if depth == 0 { self.rng.random_range(4..10) } else { self.rng.random_range(1..3) };
        let allows_regexes = depth == 0 || self.allows_nested_regexes;
        let (mut text, mut declared) = (String::new(), HashSet::new());
        for _ in 0..count {
            let mut path = self.path_below(parent);
            self.paths.push(path.clone());
            let modifier = match self.pick(&["", "", "", "", "=", "=", "^~", "~", "~", "~*"]) {
                "^~" | "~" | "~*" if !allows_regexes => "",
                modifier => modifier,
            };
            if modifier.starts_with('~') {
                let name = regex::escape(self.pick(&NAMES));
                let regex =
                    self.pick(&REGEXES).replace("@P", &regex::escape(&path)).replace("@N", &name);
                text += &format!("location {modifier} \"{regex}\" {{ {} }}\n", self.action(None));
                continue;
            }
            if self.rng.random_bool(0.5) {
                path.push('/');
            }
            // nginx rejects a duplicate.
            if !declared.insert((path.clone(), modifier == "=")) {
                continue;
            }
            let mut body = self.action(Some((&path, modifier)));
            if modifier != "=" {
                self.prefixes.push((path.clone(), modifier == "^~"));
                if depth < 2 && self.rng.random_bool(0.3) {
                    body += &format!("\n{}", self.locations(&path, depth + 1));
                }
            }
            text += &format!("location {modifier} \"{path}\" {{ {body} }}\n");
        }
        text
    }

    /// Generates the directives of a location. A header tells the backend which location was selected.
    /// `literal` is the path and the modifier of a prefix or exact location.
    fn action(&mut self, literal: Option<(&str, &str)>) -> String {
        let number = self.rng.random::<u32>();
        let proxy = format!("proxy_set_header X-Test-Location {number}; proxy_pass http://@A");
        match self.rng.random_range(0..16) {
            0 | 1 => format!("{} {proxy};", self.pick(&GUARDS)),
            2 => "return 410;".to_owned(),
            3 => format!("return 302 /login/{number};"),
            4..=6 if literal.is_some() => format!("{proxy}/v/;"),
            7 => format!("rewrite ^ /r/{number} break; {proxy};"),
            8 => format!("rewrite ^ /login/{number} redirect;"),
            9..=12 => match literal {
                // The importer must recognize the prefix in the expression, so it has only letters.
                Some((path, "" | "^~")) if is_plain_directory(path) => {
                    format!("rewrite ^{path}(.*) /r/$1 break; {proxy};")
                }
                _ => format!("{proxy};"),
            },
            _ => format!("{proxy};"),
        }
    }

    /// Whether a plain prefix is below a `^~` prefix, which the importer cannot always translate.
    fn has_prefix_below_priority_prefix(&self) -> bool {
        self.prefixes.iter().any(|(outer, has_priority)| {
            *has_priority
                && self
                    .prefixes
                    .iter()
                    .any(|(inner, is_priority)| !is_priority && inner.starts_with(outer))
        })
    }

    fn path_below(&mut self, parent: &str) -> String {
        let mut path = parent.trim_end_matches('/').to_owned();
        for _ in 0..self.rng.random_range(1..3) {
            path.extend(["/", self.pick(&NAMES)]);
        }
        path
    }

    /// Generates a spelling of a location's path, or of a path below it.
    fn url(&mut self) -> String {
        let mut path = self.paths[self.rng.random_range(0..self.paths.len())].clone();
        if self.rng.random_bool(0.5) {
            path = self.path_below(&path);
        }
        if self.rng.random_bool(0.2) {
            path.push('/');
        }
        let mut url = String::new();
        for segment in path.split('/').skip(1) {
            let slash = match self.rng.random_range(0..100) {
                0..30 => self.pick(&SLASHES),
                30..32 => self.pick(&REJECTED_SLASHES),
                _ => "/",
            };
            // A request target must start with a plain slash.
            if url.is_empty() && !slash.starts_with('/') {
                url.push('/');
            }
            url.push_str(slash);
            for character in segment.chars() {
                url += &self.spell(character);
            }
            if self.rng.random_bool(0.1) {
                url.push_str(self.pick(&SUFFIXES));
            }
        }
        url
    }

    fn spell(&mut self, character: char) -> String {
        let escapes: String =
            character.to_string().bytes().map(|byte| format!("%{byte:02x}")).collect();
        match self.rng.random_range(0..100) {
            0 => escapes.replace('%', "%25"),
            1..12 => escapes,
            _ if matches!(character, ' ' | '%') => escapes,
            12..15 => character.to_ascii_uppercase().to_string(),
            _ => character.to_string(),
        }
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.rng.random_range(0..choices.len())]
    }
}

fn is_plain_directory(path: &str) -> bool {
    path.ends_with('/') && path.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'/')
}
