//! The entries of `block:`.

use crate::file::*;
use crate::schema::parsers::route_name;

section! {
    struct Block {
        name: Option<String> => optional(Text(route_name));
        matches as "match": Option<Match> => guard(Match::KIND, "the entry matches every request");
        unless: Option<Match> => guard(Match::KIND, "the entry exempts no request");
        status: u16 = 403 => optional(Int(400, 599));
    }
}
