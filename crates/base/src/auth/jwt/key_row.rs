//! The claims of an API key. Every request builds them, so they take only one allocation.

use std::borrow::Cow;

/// The user and the claims of a key. Each request has a copy, because a reference count would be
/// contended by all workers.
#[derive(Clone, Debug)]
pub struct KeyRow {
    /// The user, the values of the claims, and then their lowercase names. A NUL ends each of them.
    text: String,
    user_len: usize,
    names_start: usize,
}

impl KeyRow {
    /// `values` has the user, followed by one value for each of `names`. A NUL ends each item.
    pub(in crate::auth) fn new(values: &str, names: &str) -> Self {
        let user_len = values.bytes().take_while(|&byte| byte != 0).count();
        KeyRow { text: [values, names].concat(), user_len, names_start: values.len() }
    }

    /// Creates the row of `user` from lowercase names and their values. No text may contain a NUL.
    pub fn with_claims<'a>(user: &str, claims: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let (mut values, mut names) = (format!("{user}\0"), String::new());
        for (name, value) in claims {
            names.extend([name, "\0"]);
            values.extend([value, "\0"]);
        }
        KeyRow::new(&values, &names)
    }

    /// The name and the value of each claim, including empty claims.
    pub fn claims(&self) -> impl Iterator<Item = (&str, &str)> {
        let (values, names) = self.text.split_at(self.names_start);
        names.split_terminator('\0').zip(values.split('\0').skip(1))
    }

    /// The name of the user.
    pub fn user(&self) -> &str {
        &self.text[..self.user_len]
    }

    /// The value in the column `name`, in any case. An empty cell is a missing claim.
    pub fn get(&self, name: &str) -> Option<&str> {
        let is_lowercase = name.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        let name = if is_lowercase { Cow::Borrowed(name) } else { Cow::Owned(name.to_lowercase()) };
        let (values, names) = self.text.split_at(self.names_start);
        match names.split_terminator('\0').position(|column| column == name) {
            Some(index) => values.split('\0').nth(1 + index).filter(|value| !value.is_empty()),
            None => matches!(&*name, "user" | "sub").then(|| self.user()),
        }
    }
}
