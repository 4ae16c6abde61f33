#!/usr/bin/env python3
"""Tests compare-api.py on a sample crate, because a new toolchain can change rustdoc's HTML."""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

# Each case is the source of a module. `[[old|new]]` marks the difference between the two versions.
BREAKING = {
    "removed": "[[pub|]] fn f() {}",
    "hidden": "[[|#[doc(hidden)] ]] pub struct S;",
    "parameter": "pub fn f(a: [[u8|u16]]) {}",
    "bound": "pub fn f<T>(a: T) where T: Clone [[|+ Send]] {}",
    "constant": "pub const C: [[u8|u16]] = 1;",
    "alias": "pub type A = [[u8|u16]];",
    "method": "pub struct S; impl S { pub fn f(&[[|mut]] self) {} }",
    "not_const": "pub [[const|]] fn f() {}",
    "field_type": "pub struct S { pub a: [[u8|u16]], b: u8 }",
    "new_field": "pub struct S { pub a: u8, [[|pub b: u8]] }",
    "private_field": "pub struct S { pub a: u8, [[|b: u8]] }",
    "tuple_field": "pub struct S(pub u8, [[|u8]]);",
    "new_variant": "pub enum E { A, [[|B]] }",
    "hidden_variant": "pub enum E { A, [[|#[doc(hidden)] B]] }",
    "variant_field": "#[non_exhaustive] pub enum E { A { a: u8, [[|b: u8]] } }",
    "variant_field_type": "pub enum E { A { a: [[u8|u16]] } }",
    "variant_tuple": "pub enum E { A([[u8|u16]]) }",
    "non_exhaustive": "[[|#[non_exhaustive] ]] pub enum E { A }",
    "derive": "#[derive(Clone, [[Copy|]])] pub struct S;",
    "auto_trait": "pub struct S([[u8|*const u8]]);",
    "associated_type": "pub struct S; impl std::ops::Not for S { type Output = [[u8|u16]]; fn not(self) -> Self::Output { 0 } }",
    "required_method": "pub trait T { fn f(&self) [[{}|;]] }",
    "not_dyn": "pub trait T { [[|fn f<A>(&self) {}]] }",
    "other_crate": "#[doc(inline)] pub use std::[[cmp|sync::atomic]]::Ordering;",
}
COMPATIBLE = {
    "additions": "pub struct S; [[|pub fn f() {} impl S { pub fn f() {} }]]",
    "parameter_name": "pub fn f([[a|" + "long_" * 20 + "]]: u8, b: u8) {}",
    "standard_alias": "pub fn f(a: std::num::[[NonZero<u32>|NonZeroU32]]) {}",
    "static_lifetime": "pub const C: &[['static|]] [u8] = &[];",
    "now_const": "pub [[|const]] fn f() {}",
    "self_type": "pub struct S<T>(T); impl<T: Into<u8>> S<T> { pub fn f(self) -> [[Self|S<T>]] { self } }",
    "moved": "[[pub struct S;|mod inner { pub struct S; } pub use inner::S;]] pub fn f(s: S) {}",
    "reexported": "[[pub struct S;|pub mod inner { pub struct S; } pub use inner::S;]]",
    "glob": "[[pub struct S;|pub mod inner { pub struct S; } pub use inner::*;]]",
    "open_struct": "pub struct S { a: u8, [[|pub b: u8]] }",
    "private_layout": "pub struct S [[(u8);|{ a: u8 }]]",
    "open_enum": "#[non_exhaustive] pub enum E { A, [[|B]] }",
    "open_variant": "pub enum E { #[non_exhaustive] A { a: u8, [[|b: u8]] } }",
    "provided_method": "pub trait T { fn f(&self) [[;|{} fn g(&self) {}]] }",
    "now_send": "pub struct S([[*const u8|u8]]);",
    "other_crate_module": "#[doc(inline)] pub use [[core|std]]::time;",
}


def document(directory: Path, version: str) -> Path:
    source = "\n".join(f"pub mod {name} {{ {code} }}" for name, code in (BREAKING | COMPATIBLE).items())
    source = re.sub(r"\[\[(?P<old>.*?)\|(?P<new>.*?)\]\]", rf"\g<{version}>", source)
    command = ["rustdoc", "-", "--edition=2024", "--crate-name=sample", "--cap-lints=allow", f"--out-dir={directory / version}"]
    subprocess.run(command, input=source, text=True, check=True)
    return directory / version / "sample"


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        versions = [document(Path(directory), version) for version in ("old", "new")]
        result = subprocess.run([Path(__file__).with_name("compare-api.py"), *versions], capture_output=True, text=True)
    reported = set(re.findall(r"^\w+ crate::(\w+)", result.stderr, re.MULTILINE))
    if reported != set(BREAKING) or result.returncode != 1:
        sys.exit(f"{result.stderr}\nwrong result for: {sorted(reported ^ set(BREAKING))}")


if __name__ == "__main__":
    main()
