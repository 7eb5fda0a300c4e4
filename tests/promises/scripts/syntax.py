"""Finds the public items in rustdoc's JSON, and writes their types and bounds as Rust."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# rustdoc names a foreign item by the place of its definition, which is often private. Most such items are public one level below `std`, or
# at the root of their crate. These are the others.
FOREIGN = {
    "core::sync::atomic": "std::sync::atomic",
    "serde_core::ser": "serde::ser",
    "serde_core::de": "serde::de",
    "futures_core::future": "futures_util::future",
    "futures_core::stream": "futures_util::stream",
    "tokio::net": "tokio::net",
    "axum_core::response": "axum::response",
    "axum_core::extract": "axum::extract",
    "tonic::transport::server": "tonic::transport::server",
    "tonic::service": "tonic::service",
    "proptest::strategy": "proptest::strategy",
    "madsim::sim::task": "madsim::task",
    "madsim::sim::runtime": "madsim::runtime",
}


class Unnameable(Exception):
    """A signature has a type that programs cannot name, because it is private or hidden."""


def kind_of(tagged: Json | str) -> tuple[str, Any]:
    """The name and the content of an enum's variant in JSON."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


class Api:
    """The descriptions of several crates, and all public paths of their items."""

    def __init__(self, folder: Path, names: list[str]) -> None:
        files = {name: folder / f"{name}.json" for name in names}
        self.crates: dict[str, Json] = {name: json.loads(file.read_text()) for name, file in files.items() if file.exists()}
        self.defined = {
            (tuple(summary["path"]), summary["kind"]): (name, int(number))
            for name, crate in self.crates.items()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }
        # Each public path, with the crate and the number of its item. A foreign item has none.
        self.public = [found for name, crate in self.crates.items() for found in self.walk(name, crate["root"], name)]
        self.names: dict[tuple[str, int], str] = {}
        for path, key in sorted(self.public, key=lambda found: (found[0].count("::"), found[0])):
            if key and path.split("::")[0] == key[0]:
                self.names.setdefault(key, path)

    def item(self, crate: str, number: int) -> Json:
        return self.crates[crate]["index"][str(number)]

    def resolve(self, crate: str, number: int | None) -> tuple[str, int] | None:
        """Follows a number to the crate that defines the item."""
        if str(number) in self.crates[crate]["index"] and self.item(crate, number or 0)["crate_id"] == 0:
            return crate, number or 0
        summary = self.crates[crate]["paths"].get(str(number))
        key = summary and self.defined.get((tuple(summary["path"]), summary["kind"]))
        return key if key and str(key[1]) in self.crates[key[0]]["index"] else None

    def walk(self, crate: str, module: int, prefix: str) -> Iterator[tuple[str, tuple[str, int] | None]]:
        for number in self.item(crate, module)["inner"]["module"]["items"]:
            item = self.item(crate, number)
            use = item["inner"].get("use")
            key = self.resolve(crate, use["id"]) if use else (crate, number)
            path = prefix if use and use["is_glob"] else f"{prefix}::{use['name'] if use else item['name']}"
            yield path, key
            if key and "module" in self.item(*key)["inner"]:
                yield from self.walk(*key, path)

    def name(self, crate: str, number: int) -> str:
        """A path by which a program can name the item."""
        if (key := self.resolve(crate, number)) in self.names:
            return self.names[key]
        first, *modules, last = self.crates[crate]["paths"].get(str(number), {"path": ["lovebird", "?"]})["path"]
        if first.startswith("lovebird"):
            raise Unnameable(last)
        for private, public in FOREIGN.items():
            if "::".join([first, *modules]).startswith(private):
                return f"{public}::{last}"
        return f"std::{modules[0]}::{last}" if first in ("core", "alloc", "std") else f"{first}::{last}"


class Syntax:
    """Writes what one crate's JSON describes. `this` replaces `Self`, `elided` replaces each elided lifetime, and `also` is added to
    each `impl Trait`."""

    def __init__(self, api: Api, crate: str, this: str = "Self", elided: str = "", also: str = "") -> None:
        self.api, self.crate, self.this, self.elided, self.also = api, crate, this, elided, also

    def but(self, **changes: str) -> "Syntax":
        return Syntax(**(vars(self) | changes))

    def lifetime(self, name: str | None) -> str:
        return name if name and name != "'_" else self.elided or "'_"

    def type(self, described: Json | str) -> str:
        match kind_of(described):
            case "generic", name:
                return self.this if name == "Self" else name
            case "primitive", name:
                return "!" if name == "never" else name
            case "resolved_path", path:
                return self.path(path)
            case "tuple", parts:
                return f"({''.join(self.type(part) + ', ' for part in parts).rstrip()})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", array:
                return f"[{self.type(array['type'])}; {array['len']}]"
            case "borrowed_ref", reference:
                target = self.type(reference["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) else target
                lifetime = f"{self.lifetime(reference['lifetime'])} ".replace("'_ ", "")
                return f"&{lifetime}{'mut ' * reference['is_mutable']}{target}"
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}{self.also}"
            case "dyn_trait", dynamic:
                parts = [self.for_all(part) + self.path(part["trait"]) for part in dynamic["traits"]]
                return "dyn " + " + ".join(parts + ([self.lifetime(dynamic["lifetime"])] if dynamic["lifetime"] else []))
            case "function_pointer", pointer:
                inputs = [input for _, input in pointer["sig"]["inputs"]]
                return f"{self.for_all(pointer)}fn{self.call(inputs, pointer['sig']['output'])}"
            case "qualified_path", path:
                owner, name = self.type(path["self_type"]), path["name"] + self.arguments(path["args"])
                return f"<{owner} as {self.path(path['trait'])}>::{name}"
        raise NotImplementedError(described)

    def call(self, inputs: list[Json], output: Json | None) -> str:
        inner = self.but(elided="", also="")
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def path(self, path: Json, more: list[str] | None = None) -> str:
        return self.api.name(self.crate, path["id"]) + self.arguments(path["args"], more)

    def arguments(self, described: Json | None, more: list[str] | None = None) -> str:
        if described and "parenthesized" in described:
            return self.call(described["parenthesized"]["inputs"], described["parenthesized"]["output"])
        given = described["angle_bracketed"] if described else {"args": [], "constraints": []}
        parts = []
        for kind, argument in map(kind_of, given["args"]):
            parts.append(self.type(argument) if kind == "type" else self.lifetime(argument) if kind == "lifetime" else argument["expr"])
        for constraint in given["constraints"]:
            kind, binding = kind_of(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"))
        return angled(parts + (more or []))

    def for_all(self, described: Json) -> str:
        names = [parameter["name"] for parameter in described["generic_params"]]
        return f"for{angled(names)} " if names else ""

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, bound in map(kind_of, bounds):
            if kind == "trait_bound":
                parts.append(self.for_all(bound) + "?" * (bound["modifier"] == "maybe") + self.path(bound["trait"]))
            elif kind == "outlives":
                parts.append(self.lifetime(bound))
            else:
                parts.append(f"use<{', '.join(kind_of(captured)[1].replace('Self', self.this) for captured in bound)}>")
        return " + ".join(parts)

    def generics(self, *all_described: Json) -> "Generics":
        generics = Generics()
        for described in all_described:
            for parameter in described["params"]:
                name, (kind, about) = parameter["name"], kind_of(parameter["kind"])
                if kind == "lifetime" and name != "'_":
                    generics.lifetimes.append(name)
                    generics.clauses += [f"{name}: {other}" for other in about["outlives"]]
                elif kind == "const":
                    generics.others.append(f"const {name}: {self.type(about['type'])}")
                elif kind == "type" and not about["is_synthetic"]:
                    generics.others.append(name)
                    generics.clauses += [f"{name}: {self.bounds(about['bounds'])}"] * bool(about["bounds"])
            for kind, clause in map(kind_of, described["where_predicates"]):
                if kind == "bound_predicate":
                    generics.clauses.append(f"{self.for_all(clause)}{self.type(clause['type'])}: {self.bounds(clause['bounds'])}")
                else:
                    generics.clauses.append(f"{clause['lifetime']}: {' + '.join(clause['outlives'])}")
        return generics


class Generics:
    """The parameters of an item, and all their bounds as `where` clauses."""

    def __init__(self, lifetimes: list[str] | None = None, others: list[str] | None = None, clauses: list[str] | None = None) -> None:
        self.lifetimes, self.others, self.clauses = lifetimes or [], others or [], clauses or []

    def __add__(self, other: "Generics") -> "Generics":
        return Generics(self.lifetimes + other.lifetimes, self.others + other.others, self.clauses + other.clauses)

    def types(self) -> list[str]:
        return [other.removeprefix("const ").split(":")[0] for other in self.others]

    def declared(self) -> str:
        return angled(self.lifetimes + self.others)

    def used(self) -> str:
        return angled(self.lifetimes + self.types())

    def where(self) -> str:
        return f" where {', '.join(self.clauses)}" if self.clauses else ""
