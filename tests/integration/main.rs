//! Tests of the library and the binary that need no root, containers or other programs. They form
//! one binary, which links once and runs all tests in parallel.

mod architecture;
mod cli;
mod configuration;
mod fuzzed;
mod library;
mod node;
mod proxy;
mod run;
mod support;
