//! nginx's grammar, with includes from the file system or from the output of `nginx -T`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::lexer::{Lexer, Token};
use crate::directive::{Directive, Finding, Position};
use crate::source::{GLOB_OPTIONS, MAX_BYTES, Source, TOO_LARGE};

const MAX_DEPTH: usize = 32;
/// What an include counts toward `MAX_BYTES` besides its text, which bounds the number of includes.
const INCLUDE_COST: usize = 256;

pub(super) const ASSUMED_STOCK: &str = "cannot be read, so the unmodified file is assumed; if you have edited it, import the output of `nginx -T`";
/// Files that packages install, each with the part of its content that affects the translation.
const STOCK_FILES: [(&str, &str); 2] = [
    (
        "proxy_params",
        "proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr; \
         proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;",
    ),
    ("letsencrypt/options-ssl-nginx.conf", ""),
];

/// A configuration with its includes. An `include` remains only if it cannot be read, or if it
/// names `mime.types`, whose content becomes its block.
#[derive(Default)]
pub(super) struct Parsed {
    pub(super) directives: Vec<Directive>,
    /// The directory from which relative paths start.
    pub(super) directory: PathBuf,
    /// The lines that certbot's nginx plugin has marked.
    pub(super) certbot_lines: BTreeSet<Position>,
    pub(super) notes: Vec<Finding>,
}

pub(super) fn parse(source: &Source) -> Result<Parsed, Finding> {
    let dump = split_dump(&source.text);
    let (name, text, directory) = match dump.first() {
        Some((path, text)) => {
            (path.display().to_string(), text.clone(), path.parent().unwrap_or(path).to_owned())
        }
        None => (source.name.clone(), source.text.clone(), source.directory()),
    };
    let mut parser = Parser {
        source,
        dump: dump.into_iter().collect(),
        parsed: Parsed { directory, ..Parsed::default() },
        open: Vec::new(),
        bytes: text.len(),
    };
    let directives = parser.file(&name, &text, 0)?;
    Ok(Parsed { directives, ..parser.parsed })
}

/// Splits the output of `nginx -T` into its files. Other input has none.
fn split_dump(text: &str) -> Vec<(PathBuf, String)> {
    let mut files: Vec<(PathBuf, String)> = Vec::new();
    for line in text.lines() {
        if let Some(path) =
            line.strip_prefix("# configuration file ").and_then(|rest| rest.strip_suffix(':'))
        {
            files.push((path.into(), String::new()));
        } else if let Some((_, content)) = files.last_mut() {
            content.extend([line, "\n"]);
        // Only nginx's status messages precede the first file of a dump.
        } else if !line.is_empty() && !line.starts_with("nginx: ") {
            break;
        }
    }
    files
}

struct Parser<'a> {
    source: &'a Source,
    dump: BTreeMap<PathBuf, String>,
    parsed: Parsed,
    /// The chain of includes that is being read.
    open: Vec<PathBuf>,
    bytes: usize,
}

impl Parser<'_> {
    fn file(&mut self, name: &str, text: &str, depth: usize) -> Result<Vec<Directive>, Finding> {
        for (line, content) in (1..).zip(text.lines()) {
            if content.trim_end().ends_with("# managed by Certbot") {
                self.parsed.certbot_lines.insert(Position { file: name.into(), line });
            }
        }
        self.block(&mut Lexer::new(name, text), depth, Token::End)
    }

    /// Parses directives up to the token `end`, and replaces each `include` with the content of its
    /// files.
    fn block(
        &mut self,
        lexer: &mut Lexer<'_>,
        depth: usize,
        end: Token,
    ) -> Result<Vec<Directive>, Finding> {
        if depth > MAX_DEPTH {
            return Err(lexer.position.finding("blocks and includes are nested more than 32 deep"));
        }
        let mut directives = Vec::new();
        loop {
            let (position, mut words) = match lexer.token()? {
                Token::Word(name) => (lexer.position.clone(), vec![name]),
                token if token == end => return Ok(directives),
                Token::End => {
                    return Err(lexer.position.finding("unexpected end of file; a `}` is missing"));
                }
                _ => {
                    return Err(lexer
                        .position
                        .finding("expected a directive before `;`, `{` or `}`"));
                }
            };
            let terminator = loop {
                match lexer.token()? {
                    Token::Word(word) => words.push(word),
                    other => break other,
                }
            };
            let mut directive = Directive::new(position, words);
            directive.has_block = terminator == Token::Open;
            match terminator {
                Token::Semicolon => {}
                Token::Open if directive.name.ends_with("_lua_block") => lexer.skip_lua()?,
                Token::Open => directive.block = self.block(lexer, depth + 1, Token::Close)?,
                _ => return Err(directive.finding("is not terminated by `;`")),
            }
            if directive.name != "include" {
                directives.push(directive);
            } else if directive.arg(0).ends_with("mime.types") {
                directive.block = self.include(directive.clone(), depth)?;
                directive.block.retain(|inner| inner.name == "types");
                directives.push(directive);
            } else {
                directives.extend(self.include(directive, depth)?);
            }
        }
    }

    /// Parses the files that an `include` names. If a file cannot be read, the directive itself
    /// takes its place, so that it is reported later.
    fn include(&mut self, include: Directive, depth: usize) -> Result<Vec<Directive>, Finding> {
        let Some(paths) = self.list(include.arg(0)) else { return Ok(vec![include]) };
        let mut directives = Vec::new();
        for path in paths {
            if self.open.contains(&path) {
                return Err(include.finding(format_args!("{} includes itself", path.display())));
            }
            let text = if self.dump.is_empty() {
                self.source.read(&path).ok()
            } else {
                self.dump.get(&path).cloned()
            };
            self.bytes += INCLUDE_COST + text.as_ref().map_or(0, String::len);
            if self.bytes > MAX_BYTES {
                return Err(include.finding(TOO_LARGE));
            }
            let Some(text) = text.or_else(|| self.stock_file(&path, &include)) else {
                directives.push(include.clone());
                continue;
            };
            let name =
                path.strip_prefix(&self.parsed.directory).unwrap_or(&path).display().to_string();
            self.open.push(path);
            directives.extend(self.file(&name, &text, depth + 1)?);
            self.open.pop();
        }
        Ok(directives)
    }

    /// Returns the usual content of a well-known file that cannot be read, and notes the assumption.
    fn stock_file(&mut self, path: &Path, include: &Directive) -> Option<String> {
        let &(_, text) = STOCK_FILES.iter().find(|(name, _)| path.ends_with(name))?;
        self.parsed.notes.push(include.finding(ASSUMED_STOCK));
        Some(text.to_owned())
    }

    /// Expands the argument of an `include` into paths. Wildcards match the files of the `nginx -T`
    /// dump if there is one, and otherwise the file system.
    fn list(&self, argument: &str) -> Option<Vec<PathBuf>> {
        if !argument.contains(['*', '?', '[']) {
            return Some(vec![self.parsed.directory.join(argument)]);
        }
        let directory = glob::Pattern::escape(self.parsed.directory.to_str()?);
        // In glob(3), `**` does not descend into directories.
        let pattern = Path::new(&directory).join(argument.replace("**", "*"));
        if self.dump.is_empty() {
            return self.source.list(&pattern);
        }
        let pattern = glob::Pattern::new(pattern.to_str()?).ok()?;
        Some(
            self.dump
                .keys()
                .filter(|path| pattern.matches_path_with(path, GLOB_OPTIONS))
                .cloned()
                .collect(),
        )
    }
}
