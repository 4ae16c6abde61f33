//! Cipher lists. They are not translated, because their meaning depends on the OpenSSL build.

use crate::directive::{Directive, is_listed};
use crate::output::Output;

const FOR_CLIENTS: &str = "the cipher list is not translated; tidegate accepts only AEAD suites with \
    forward secrecy, which `tls.cipher_suites` can restrict further";
const FOR_BACKENDS: &str = "the cipher list is not translated; tidegate offers backends only AEAD \
    suites with forward secrecy";

/// Adds a note for each cipher list in `directives` and their blocks.
pub(crate) fn note_lists(directives: &[Directive], output: &mut Output) {
    for directive in directives.iter().flat_map(Directive::tree) {
        let is = |names: &str| is_listed(names, &directive.name);
        let has_option =
            directive.peek().iter().any(|word| is_listed("ciphers ciphersuites", word));
        if is("ssl_ciphers ssl-default-bind-cipher*") || has_option && is("bind") {
            output.note(directive.finding(FOR_CLIENTS));
        } else if is("proxy_ssl_ciphers ssl-default-server-cipher*")
            || has_option && is("server server-template default-server")
        {
            output.note(directive.finding(FOR_BACKENDS));
        }
    }
}
