//! The claims of an API key. Every request builds them, so they take only one allocation.

use std::borrow::Cow;

/// A copy of one row of a keys file. A reference count on the file would be contended by all workers.
#[derive(Debug)]
pub(super) struct KeyRow {
    /// The user, the values of the claims, and then their lowercase names. A NUL ends each of them.
    text: String,
    user_len: usize,
    names_start: usize,
}

impl KeyRow {
    /// `values` has the user, followed by one value for each of `names`. A NUL ends each item.
    pub(super) fn new(values: &str, names: &str) -> Self {
        let user_len = values.bytes().take_while(|&byte| byte != 0).count();
        KeyRow { text: [values, names].concat(), user_len, names_start: values.len() }
    }

    pub(super) fn user(&self) -> &str {
        &self.text[..self.user_len]
    }

    /// The value in the column `name`, in any case. An empty cell is a missing claim.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let is_lowercase = name.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        let name = if is_lowercase { Cow::Borrowed(name) } else { Cow::Owned(name.to_lowercase()) };
        let (values, names) = self.text.split_at(self.names_start);
        match names.split_terminator('\0').position(|column| column == name) {
            Some(index) => values.split('\0').nth(1 + index).filter(|value| !value.is_empty()),
            None => matches!(&*name, "user" | "sub").then(|| self.user()),
        }
    }
}
