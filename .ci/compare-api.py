#!/usr/bin/env python3
"""Reports the changes to a documented Rust API that can break its users.

Each argument is a crate's directory in the output of `cargo doc`, such as target/doc/tidegate. Both must come from the
same toolchain. This script reads the HTML, because rustdoc's JSON, which cargo-semver-checks uses, omits the items that
a crate re-exports from other crates.

Every item becomes a set of guarantees, such as a method's signature or the complete list of an enum's variants. The
current API must keep each guarantee of the released API. Types are compared by name, without their module paths.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from html.parser import HTMLParser
from pathlib import Path

VOID_TAGS = {"br", "hr", "img", "input", "link", "meta", "wbr"}
IMPL_LISTS = ("trait-implementations-list", "synthetic-implementations-list")
# Stable code cannot depend on a negative implementation or name these traits.
IGNORED_IMPL = re.compile(r" (!\w+|Freeze|UnsafeUnpin|StructuralPartialEq) for ")
OPEN_TYPE = re.compile(r"non_exhaustive|private field|variants omitted")
# rustdoc prints a local item as it is written, but expands aliases and elided lifetimes in an item from another crate.
RESPELLINGS = [
    (r"\bNonZeroU(\d+)", r"NonZero<u\1>"),
    (r"(const \w+: &)'static ", r"\1"),
    (r"(?<!type )\bBackendFilter<'a>", "&'a (dyn Fn(&Endpoint, SocketAddr) -> bool + Sync)"),
]


@dataclass
class Item:
    """What users of a public path can rely on, and what they must define to implement a trait."""

    guarantees: set[str] = field(default_factory=set)
    obligations: set[str] = field(default_factory=set)


@dataclass
class Element:
    tag: str
    attributes: dict[str, str]
    children: list[Element | str] = field(default_factory=list)

    @property
    def id(self) -> str:
        return self.attributes.get("id", "")

    def has_class(self, name: str) -> bool:
        return name in self.attributes.get("class", "").split()

    def descendants(self) -> Iterator[Element]:
        """Yields the elements in document order, without the text of doc comments."""
        for child in self.children:
            if isinstance(child, Element) and not child.has_class("docblock"):
                yield child
                yield from child.descendants()

    def with_class(self, name: str) -> list[Element]:
        return [element for element in self.descendants() if element.has_class(name)]

    def text(self) -> str:
        if self.tag == "summary" or self.has_class("tooltip") or self.has_class("anchor"):
            return ""
        text = "".join(child if isinstance(child, str) else child.text() for child in self.children)
        return f" {text} " if self.tag == "div" else text


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.root = Element("", {})
        self.open_elements = [self.root]
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        element = Element(tag, {name: value or "" for name, value in attrs})
        self.open_elements[-1].children.append(element)
        if tag not in VOID_TAGS:
            self.open_elements.append(element)

    def handle_endtag(self, tag: str) -> None:
        # A doc comment can leave tags open.
        for depth in reversed(range(len(self.open_elements))):
            if self.open_elements[depth].tag == tag:
                del self.open_elements[depth:]
                return

    def handle_data(self, data: str) -> None:
        self.open_elements[-1].children.append(data)


def normalize(code: str) -> str:
    """Removes attributes, comments, module paths, parameter names and line breaks."""
    code = re.sub(r"#\[.*?\]|/\*.*?\*/|// .*", "", code)
    code = re.sub(r"\b(?:[a-z_][a-z0-9_]*::)+", "", " ".join(code.split()))
    code = re.sub(r",? \)", ")", code.replace("( ", "("))
    code = re.sub(r"(\(|, )(?:mut )?[a-z_]\w*: ", r"\1", code)
    for pattern, replacement in RESPELLINGS:
        code = re.sub(pattern, replacement, code)
    return code.rstrip(",; ")


def signatures(code: str) -> set[str]:
    """A `const fn` also keeps the guarantee of a plain function. The value of a constant may change."""
    signature = re.sub(r"^((?:pub )?const \w+: .*?) = .*", r"\1", normalize(code))
    return {signature, signature.replace("const fn ", "fn ")}


def read_impls(impls: Element, is_inherent: bool) -> Iterator[str]:
    impl = ""
    for header in impls.with_class("code-header"):
        code = header.text()
        if header.tag == "h3":
            impl = normalize(code)
            if not is_inherent and not IGNORED_IMPL.search(impl):
                yield impl
        elif is_inherent or code.startswith("type "):
            # rustdoc spells out `Self` only for the items of other crates.
            own_type = re.sub(r"^impl(<.*?>)? | where .*", "", impl).split(" for ")[-1]
            for signature in signatures(re.sub(r"\bSelf\b", own_type, code)):
                yield f"{impl} {{ {signature} }}"


def read_members(page: Element, declaration: str) -> Iterator[str]:
    """Yields the fields or variants, and their complete list if users can construct or match the type without `..`."""
    members: dict[str, list[str]] = {}
    if not OPEN_TYPE.search(declaration.split("{")[0] if "pub enum " in declaration else declaration):
        if "variants omitted" not in declaration:
            members["the type"] = []
    for element in page.descendants():
        match element.id.split("."):
            case ["structfield", name]:
                owner = "the type"
                yield f"field {normalize(element.text())}"
            case ["variant", name]:
                owner = "the type"
                yield f"variant {normalize(element.text())}"
                if not OPEN_TYPE.search(element.text()):
                    members[name] = []
            # The header of a tuple variant already shows its fields.
            case ["variant", owner, "field", name] if not name.isdigit():
                yield f"field {owner}.{normalize(element.text())}"
            case _:
                continue
        if owner in members:
            members[owner].append(name)
    for owner, names in members.items():
        yield f"{owner} consists of exactly {{{', '.join(sorted(names))}}}"


def read_trait(page: Element, item: Item) -> None:
    section = ""
    for element in page.descendants():
        if element.tag == "h2":
            section = element.id
        elif element.has_class("code-header") and section.startswith(("required-", "provided-")):
            item.guarantees |= signatures(element.text())
            if section.startswith("required-"):
                item.obligations |= signatures(element.text())
        elif element.tag == "h3" and section in ("foreign-impls", "implementors"):
            item.guarantees.add(normalize(element.text()))
    if not any("not dyn compatible" in note.text() for note in page.with_class("dyn-compatibility-info")):
        item.guarantees.add("dyn compatibility")


def read_item(file: Path, kind: str) -> Item:
    page = Page(file).root
    declaration = page.with_class("item-decl")[0].text()
    head = declaration.split("{")[0]
    if kind == "struct" and "private fields" in declaration:
        # Users cannot tell whether private fields have names.
        head = head.replace("(/* private fields */)", "")
    item = Item(signatures(head))
    if kind == "trait":
        read_trait(page, item)
    elif kind in ("struct", "enum", "union"):
        item.guarantees.update(read_members(page, declaration))
    for element in page.descendants():
        if element.id == "implementations-list" or element.id in IMPL_LISTS:
            item.guarantees.update(read_impls(element, is_inherent=element.id not in IMPL_LISTS))
    return item


def read_module(index: Path, path: str) -> dict[str, Item]:
    """Returns the items by kind and public path. Following the links skips redirects and stale files."""
    items = {f"mod {path}": Item()}
    for entry in Page(index).root.descendants():
        if entry.tag != "dt":
            continue
        links = [link for link in entry.descendants() if link.tag == "a"]
        if not links or "://" in links[0].attributes["href"]:
            sys.exit(f"{index}: `{entry.text()}` has no page; add #[doc(inline)]")
        file = index.parent / links[0].attributes["href"]
        name = entry.id.removeprefix("reexport.").split("-")[0] or links[0].text()
        kind = file.name.split(".")[0]
        if kind != "index":
            items[f"{kind} {path}::{name}"] = read_item(file, kind)
        elif entry.text().endswith("*;"):
            items = read_module(file, path) | items
        else:
            items |= read_module(file, f"{path}::{name}")
    return items


def find_breaks(released: dict[str, Item], current: dict[str, Item]) -> Iterator[str]:
    for path, old in sorted(released.items()):
        new = current.get(path)
        if new is None:
            yield f"{path} was removed"
            continue
        lines = [f"lost: {lost}" for lost in sorted(old.guarantees - new.guarantees)]
        lines += [f"now requires: {added}" for added in sorted(new.obligations - old.obligations)]
        if lines:
            lines += [f"gained: {added}" for added in sorted(new.guarantees - old.guarantees)]
            yield "\n    ".join([path, *lines])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("released", type=Path)
    parser.add_argument("current", type=Path)
    arguments = parser.parse_args()
    released = read_module(arguments.released / "index.html", "crate")
    current = read_module(arguments.current / "index.html", "crate")
    count = sum(len(item.guarantees) for item in released.values())
    if count == 0:
        sys.exit(f"{arguments.released} documents no items")
    breaks = list(find_breaks(released, current))
    print(f"NOTE: compared {count} guarantees of {len(released)} released items")
    if breaks:
        sys.exit("\n".join([*breaks, f"incompatible items: {len(breaks)}"]))


if __name__ == "__main__":
    main()
