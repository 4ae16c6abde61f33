//! Matchers, rewrites and request buffering on the wire, with HTTP/1.1 and HTTP/2 clients.

mod backend_requests;
mod legacy_responses;
mod matchers;
mod mirror;
mod nested;
mod nested_equivalence;
mod request_buffer;
mod response_buffer;
mod rewrites;
mod site;
mod site_files;
mod trace_context;
