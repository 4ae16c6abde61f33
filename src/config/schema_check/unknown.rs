//! Suggests the intended name or location of an unknown key.

use crate::config::error::{Problem, quote};
use crate::config::scalars::is_word;
use crate::config::schema::{Key, Kind, Presence};

/// Keys of HAProxy, nginx, Traefik and Consul, with their tidegate equivalents.
const FOREIGN_KEYS: &[(&str, &str)] = &[
    ("mode", "protocol"),
    ("bind", "listen"),
    ("port", "listen"),
    ("entrypoints", "listen"),
    ("server", "backends"),
    ("servers", "backends"),
    ("upstream", "backends"),
    ("proxy_pass", "backends"),
    ("maxconn", "max_connections"),
    ("maxconn", "connection_limit"),
    ("option", "health_check"),
    ("server", "rules"),
    ("servers", "rules"),
    ("upstream", "rules"),
    ("frontend", "rules"),
    ("retry_join", "peers"),
];

/// The error for the unknown key `name` in the section `field`. `around` lists the keys of the
/// enclosing sections and of this one, outermost first.
pub(super) fn unknown(name: &str, field: &str, around: &[&'static [Key]]) -> Problem {
    let message = format!("unknown key {}", quote(name));
    let (keys, outer) = around.split_last().map_or((&[][..], &[][..]), |(own, all)| (*own, all));
    let known_in = |keys: &[Key]| supported(keys).any(|key| key == name);
    // Prefer a singular or plural match here to an exact match in another section: `backend` is
    // also a key of `bandwidth_limit`.
    let in_number = |key: &&Key| {
        key.name.strip_suffix('s') == Some(name) || name.strip_suffix('s') == Some(key.name)
    };
    if let Some(key) = keys.iter().filter(|key| is_supported(key)).find(in_number) {
        return Problem::new(message, format!("did you mean `{}`?", key.name));
    }
    let ours =
        FOREIGN_KEYS.iter().filter(|(theirs, _)| is_word(name, theirs)).map(|(_, ours)| ours);
    let mut ours = ours.filter(|ours| keys.iter().any(|key| key.name == **ours));
    if let Some(ours) = ours.next() {
        return Problem::new(message, format!("did you mean `{ours}`?"));
    }
    let deeper: Vec<_> = keys
        .iter()
        .filter(|key| sections(&key.presence).any(known_in))
        .map(|key| format!("`{}:`", key.name))
        .collect();
    if !deeper.is_empty() {
        return Problem::new(message, format!("move it into {}", deeper.join(" or ")));
    }
    if outer.iter().any(|keys| known_in(keys)) {
        return Problem::new(message, "it belongs to an outer section; reduce its indentation");
    }
    let section = field.rsplit('.').next().unwrap_or_default();
    let mut alike = outer.iter().flat_map(|keys| keys.iter()).filter(|key| key.name == section);
    if alike.any(|key| sections(&key.presence).any(known_in)) {
        return Problem::new(message, format!("move it into the outer `{section}:`"));
    }
    if let Some(near) = nearest(name, supported(keys)) {
        return Problem::new(message, format!("did you mean `{near}`?"));
    }
    Problem::new(message, format!("valid keys: {}", names(keys)))
}

/// The supported keys of a section, separated by commas.
pub(super) fn names(keys: &[Key]) -> String {
    supported(keys).collect::<Vec<_>>().join(", ")
}

fn supported(keys: &[Key]) -> impl Iterator<Item = &'static str> {
    keys.iter().filter(|key| is_supported(key)).map(|key| key.name)
}

/// Reserved keys are rejected, so a hint must not suggest them.
fn is_supported(key: &Key) -> bool {
    !matches!(key.presence, Presence::Later | Presence::NoOp(_))
}

/// The nested keys, if the key's value is a section.
fn sections(presence: &Presence) -> impl Iterator<Item = &'static [Key]> {
    let mut kind = match presence {
        Presence::Optional(kind)
        | Presence::Guard(kind, _)
        | Presence::Required(kind)
        | Presence::Listed(kind, _) => Some(kind),
        _ => None,
    };
    while let Some(Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item)) = kind {
        kind = Some(item);
    }
    kind.and_then(|kind| match kind {
        Kind::Section(keys) | Kind::AnyOf(_, keys) | Kind::Shorthand(keys) => Some(*keys),
        _ => None,
    })
    .into_iter()
}

/// The most similar known word; `None` when none is similar.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Longer than any key: not worth comparing.
    if name.len() > 64 {
        return None;
    }
    let name = name.to_ascii_lowercase();
    let similarity = |known: &str| {
        // `round_robin` is more similar to `weighted_round_robin` than the metric says.
        let part = name.len() >= 4 && known.contains(&name);
        // Also accept a single typo, such as `wbe` for `web`.
        let one_slip = || name.len() >= 3 && strsim::osa_distance(&name, known) == 1;
        match part || one_slip() {
            true => 1.0,
            false => strsim::jaro_winkler(&name, known),
        }
    };
    known
        .map(|known| (similarity(known), known))
        .filter(|(similarity, _)| *similarity > 0.8)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, known)| known)
}
