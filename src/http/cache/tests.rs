//! Tests of the caching rules.
