"""`python3 tests/promises/scripts/generate.py COMMIT` adds a release to `tests/promises/api`. The lines of earlier releases stay.

Each line of the result uses one item of the release in a way in which a program can use it. The lines are only type-checked, never run.
rustdoc does not tell everything, for example whether a future is `Send`. Such lines are guesses, and are kept if they compile against the
release. Every other line must compile.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from built import ROOT, Built, Crates, crate_of, find_published
from syntax import Api, Generics, Json, Syntax, Unnameable, angled, kind_of

OUT = ROOT / "tests/promises/api"

# Only Lovebird's own crates use these, so their interfaces may change.
INTERNAL = ("lovebird-backup", "lovebird-columns", "lovebird-sqlite-vfs")
PROMISED = [package for package in find_published(ROOT) if package not in INTERNAL]
CRATES = [crate_of(package) for package in PROMISED]

# Traits that only the compiler can name.
UNSTABLE = ("Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone")

# Traits that programs get from a blanket impl, and cannot implement.
SEALED = (
    "lovebird_core::service::Service",
    "lovebird_core::format::codec::Data",
    "lovebird_feeds::jobs::JobStore",
    "lovebird::serve::Described",
)


class Guess(str):
    """A line that is left out if it does not compile against the release."""


def function(generics: Generics, inputs: str, output: str, body: str, qualifier: str = "") -> str:
    output = f" -> {output}" if output else ""
    return f"const _: () = {{ {qualifier}fn f{generics.declared()}({inputs}){output}{generics.where()} {{ {body} }} }};"


def holds(generics: Generics, clause: str) -> str:
    """Checks that `clause` follows from the bounds in `generics`."""
    if not generics.declared():
        return f"const _: () = {{ fn f() where {clause} {{}} }};"
    # The clause `'a: 'a` lets the call name the lifetime.
    needs = generics + Generics(clauses=[clause, *(f"{name}: {name}" for name in generics.lifetimes)])
    return function(generics, "", "", f"fn g{needs.declared()}(){needs.where()} {{}} g::{generics.used()}()")


def same(generics: Generics, one: str, other: str) -> str:
    return function(generics, f"it: PhantomData<{one}>", f"PhantomData<{other}>", "it")


def is_open(item: Json) -> bool:
    return "non_exhaustive" in item["attrs"]


def shape(syntax: Syntax, described: Json | str) -> tuple[dict[str, str], bool, Callable[[str], str]]:
    """The public fields of a struct or a variant with their types, whether it has others, and a function that writes its literal."""
    kind, about = kind_of(described)
    numbers = [] if about is None else about if kind == "tuple" else about["fields"]
    items = [syntax.api.item(syntax.crate, number) for number in numbers if number is not None]
    fields = {item["name"]: syntax.type(item["inner"]["struct_field"]) for item in items}
    partial = None in numbers or (isinstance(about, dict) and about["has_stripped_fields"])
    names = ", ".join(map(variable, fields))
    return fields, partial, lambda path: path if about is None else f"{path}({names})" if kind == "tuple" else f"{path} {{ {names} }}"


def variable(field: str) -> str:
    return f"_{field}" if field.isdigit() else field


def use_fields(syntax: Syntax, generics: Generics, this: str, path: str, item: Json, described: Json | str) -> Iterator[str]:
    fields, partial, literal = shape(syntax, described)
    bindings = "".join(f"{name}: _{name}, " if name.isdigit() else f"{name}, " for name in fields)
    pattern = f"{path} {{ {bindings}.. }}"
    values, types = "".join(f"{variable(name)}, " for name in fields), "".join(f"{type}, " for type in fields.values())
    take = f"let {pattern} = it else {{ loop {{}} }}; let fields = ({values}); fields"
    if not partial and not is_open(item):
        inputs = ", ".join(f"{variable(name)}: {type}" for name, type in fields.items())
        yield function(generics, inputs, this, literal(path))
    elif fields and not is_open(item) and "struct" in item["inner"]:
        # The other fields may be public and only hidden. Then a private field would break this.
        yield Guess(function(generics, f"it: {this}", this, f"{path} {{ ..it }}"))
    if fields:
        references = "".join(f"&'it {type}, " for type in fields.values())
        # A program cannot move the fields out of a type with a destructor.
        impls = (syntax.api.item(syntax.crate, number)["inner"]["impl"] for number in item["inner"].get("struct", {}).get("impls", []))
        if any(impl["trait"] and impl["trait"]["path"] == "Drop" for impl in impls):
            yield function(Generics(["'it"]) + generics, f"it: &'it {this}", f"({references})", take)
        else:
            yield function(generics, f"it: {this}", f"({types})", take)


def use_enum(syntax: Syntax, generics: Generics, path: str, item: Json) -> Iterator[str]:
    about, this = item["inner"]["enum"], path + generics.used()
    variants = [syntax.api.item(syntax.crate, number) for number in about["variants"]]
    if not is_open(item) and not about["has_stripped_variants"]:
        arms = "".join(f"{path}::{variant['name']} {{ .. }} => {{}} " for variant in variants)
        yield function(generics, f"it: {this}", "", f"match it {{ {arms}}}")
    for variant in variants:
        yield from use_fields(syntax, generics, this, f"{path}::{variant['name']}", variant, variant["inner"]["variant"]["kind"])
    if all(variant["inner"]["variant"]["kind"] == "plain" for variant in variants):
        value = -1
        for variant in variants:
            given = variant["inner"]["variant"]["discriminant"]
            value = int(given["value"]) if given else value + 1
            yield f"const _: () = assert!({path}::{variant['name']} as i128 == {value});"


def use_function(syntax: Syntax, outer: Generics, path: str, about: Json) -> Iterator[str]:
    """Calls a function with arguments of exactly the released types. `call` allows no coercion of the arguments or the result."""
    own, inputs, output = syntax.generics(about["generics"]), about["sig"]["inputs"], about["sig"]["output"]
    generics, receiver = outer + own, syntax
    if inputs and inputs[0][0] == "self" and inputs[0][1].get("borrowed_ref", {"lifetime": "none"})["lifetime"] is None:
        generics, receiver = Generics(["'this"]) + generics, syntax.but(elided="'this")
    path += f"::{angled(own.types())}" * bool(own.others)
    names = "".join(f"a{at}, " for at in range(len(inputs)))
    call = f"call{len(inputs)}(Exactly(({names})), {path})"

    def declared(also: str = "") -> str:
        each = ((receiver if at == 0 else syntax).but(also=also).type(type) for at, (_, type) in enumerate(inputs))
        return ", ".join(f"a{at}: {type}" for at, type in enumerate(each))

    result = receiver.type(output) if output else "()"
    if about["header"]["is_async"]:
        yield function(generics, declared(), f"Exactly<{result}>", f"let it = Exactly({call}.0.await); it", "async ")
    else:
        yield function(generics, declared(), f"Exactly<{result}>", call)
    if about["header"]["is_const"]:
        yield function(generics, declared(), result, f"{path}({names})", "const ")
    if about["header"]["is_async"] or "impl " in result:
        shared = generics + Generics(clauses=[f"{name}: Send + Sync" for name in generics.others if not name.startswith("const ")])
        for check in ["send"] if about["header"]["is_async"] else ["send", "sync", "unpin"]:
            yield Guess(function(shared, declared(" + Send + Sync"), "", f"{check}({path}({names}))"))


def use_members(syntax: Syntax, generics: Generics, owner: str, numbers: list[int]) -> Iterator[str]:
    for member in (syntax.api.item(syntax.crate, number) for number in numbers):
        path, (kind, about) = f"{owner}::{member['name']}", kind_of(member["inner"])
        if kind == "function":
            yield from nameable(path, use_function(syntax, generics, path, about))
        elif kind == "assoc_const":
            yield function(generics, "", syntax.but(elided="'static").type(about["type"]), path)
        elif bounds := [bound for bound in about["bounds"] if bound.get("trait_bound", {}).get("modifier") != "maybe"]:
            yield holds(generics, f"{path}: {syntax.bounds(bounds)}")


def use_trait(syntax: Syntax, path: str, about: Json) -> Iterator[str]:
    """Uses a trait as a bound and as an object. Then implements it twice: with the required items only, and with all items."""
    trait = path + syntax.generics(about["generics"]).used()
    members = [syntax.api.item(syntax.crate, number) for number in about["items"]]
    types = {member["name"]: member["inner"]["assoc_type"] for member in members if "assoc_type" in member["inner"]}

    user = syntax.but(this="This")
    generics = user.generics(about["generics"]) + Generics(others=["This"], clauses=[f"This: {trait}"])
    yield from use_members(user, generics, f"<This as {trait}>", about["items"])
    if about["bounds"]:
        yield holds(generics, f"This: {user.bounds(about['bounds'])}")
    if about["is_dyn_compatible"]:
        chosen = angled(syntax.generics(about["generics"]).types() + [f"{name} = This::{name}" for name in types])
        yield function(generics, "it: &This", f"&(dyn {path}{chosen} + '_)", "it")

    if path in SEALED:
        return

    # The associated types and the supertraits are parameters with exactly the released bounds. So a stronger bound is an error.
    chosen_types = [f"The{name}" for name in types]
    clauses = [f"The{name}: {syntax.bounds(type['bounds'])}" for name, type in types.items() if type["bounds"]]
    clauses += [f"Self: {syntax.bounds(about['bounds'])}"] * bool(about["bounds"])
    clauses = [clause.replace(f"<Self as {trait}>::", "The") for clause in clauses]
    generics = syntax.generics(about["generics"]) + Generics(others=["This", *chosen_types], clauses=clauses)
    it = f"It{angled(['This', *chosen_types])}"
    for everything in (False, True):
        items = [f"type {name} = The{name};" for name in types]
        for member in members:
            match kind_of(member["inner"]):
                case "function", method if everything or not method["has_body"]:
                    own, output = syntax.generics(method["generics"]), method["sig"]["output"]
                    inputs = ", ".join(f"{'self' if name == 'self' else '_'}: {syntax.type(type)}" for name, type in method["sig"]["inputs"])
                    result = syntax.type(output) if output else "()"
                    body = "async { loop {} }" if result.startswith("impl std::future::Future") else "loop {}"
                    head = f"{'async ' * method['header']['is_async']}fn {member['name']}{own.declared()}"
                    items.append(f"{head}({inputs}) -> {result}{own.where()} {{ {body} }}")
                case "assoc_const", constant if everything or constant["value"] is None:
                    items.append(f"const {member['name']}: {syntax.type(constant['type'])} = panic!();")
        definition = f"struct {it}(This, PhantomData<fn({', '.join(chosen_types)})>);"
        yield f"const _: () = {{ {definition} impl{generics.declared()} {trait} for {it}{generics.where()} {{ {' '.join(items)} }} }};"


def use_item(syntax: Syntax, path: str, item: Json) -> Iterator[str]:
    kind, about = kind_of(item["inner"])
    if kind in ("struct", "enum", "type_alias"):
        generics = syntax.generics(about["generics"])
        this = path + generics.used()
        syntax = syntax.but(this=this)
        defaults = {each["name"]: each["kind"].get("type", {}).get("default") for each in about["generics"]["params"]}
        if any(defaults.values()):
            short = angled([name for name, default in defaults.items() if not default])
            full = angled([syntax.type(default) if default else name for name, default in defaults.items()])
            yield same(generics, path + short, path + full)
        if kind == "struct":
            yield from use_fields(syntax, generics, this, path, item, about["kind"])
        elif kind == "enum":
            yield from use_enum(syntax, generics, path, item)
        else:
            # An alias need not state the bounds that its target needs.
            target = syntax.type(about["type"])
            needed = sorted({f"{name}: {trait}" for name, trait in re.findall(r"<(\w+) as ([\w:]+)>", target)})
            yield same(generics + Generics(clauses=needed), this, target)
    elif kind == "trait":
        yield from use_trait(syntax, path, about)
    elif kind == "function":
        yield from use_function(syntax, Generics(), path, about)
    elif kind == "constant":
        yield f"const _: {syntax.type(about['type'])} = {path};"
    elif kind == "static":
        yield function(Generics(), "", f"&'static {syntax.type(about['type'])}", f"&{path}")


def use_impls(syntax: Syntax) -> Iterator[str]:
    """Calls the inherent methods of all types, and checks their traits. Traits with the same conditions share a line."""
    traits: dict[tuple[str, str, str], tuple[Generics, list[str]]] = {}
    for item in syntax.api.crates[syntax.crate]["index"].values():
        about = item["inner"].get("impl")
        if not about or about["blanket_impl"] or about["is_negative"] or item["crate_id"] != 0:
            continue
        try:
            this = syntax.but(elided="'any").type(about["for"])
            own = syntax.but(this=this)
            generics, bound = own.generics(about["generics"]), ""
            if about["is_synthetic"] and (key := syntax.api.resolve(syntax.crate, about["for"]["resolved_path"]["id"])):
                # The impl of an auto trait lacks the bounds of its type.
                stated = own.generics(kind_of(syntax.api.item(*key)["inner"])[1]["generics"]).clauses
                generics.clauses = [clause for clause in generics.clauses if not clause.endswith(": ?std::marker::Sized")] + stated
            if about["trait"]:
                members = (syntax.api.item(syntax.crate, number) for number in about["items"])
                types = [f"{each['name']} = {own.type(each['inner']['assoc_type']['type'])}" for each in members if "assoc_type" in each["inner"]]
                bound = own.but(elided="'any").path(about["trait"], types)
        except Unnameable:
            continue
        generics = Generics(["'any"] * ("'any" in this + bound)) + generics
        if not bound:
            yield from use_members(own, generics, f"<{this}>", about["items"])
        elif not bound.endswith((*UNSTABLE, "::Drop")):
            traits.setdefault((this, generics.declared(), generics.where()), (generics, []))[1].append(bound)
    for (this, _, _), (generics, bounds) in traits.items():
        yield holds(generics, f"{this}: {' + '.join(sorted(bounds))}")


def nameable(path: str, lines: Iterator[str]) -> Iterator[str]:
    try:
        yield from lines
    except Unnameable as hidden:
        yield f"// Not checked in full, because programs cannot name `{hidden}`: {path}"


def uses(api: Api, crate: str) -> Iterator[str]:
    """All lines for one crate."""
    for path, key in api.public:
        if path.split("::")[0] != crate:
            continue
        yield f"use {path} as _;"
        if key is None:
            continue
        syntax, item, first = Syntax(api, key[0]), api.item(*key), api.names.get(key, path)
        kind, about = kind_of(item["inner"])
        if path == first:
            yield from nameable(path, use_item(syntax, path, item))
        elif kind in ("struct", "enum", "type_alias"):
            generics = syntax.generics(about["generics"])
            yield same(generics, path + generics.used(), first + generics.used())
        elif kind == "trait":
            generics = syntax.but(this="This").generics(about["generics"])
            bound = Generics(others=["This"], clauses=[f"This: {path}{generics.used()}"])
            yield holds(generics + bound, f"This: {first}{generics.used()}")
        else:
            yield from nameable(path, use_item(syntax, path, item))
    yield from use_impls(Syntax(api, crate))


def closed_types(api: Api, lines: list[str]) -> Iterator[str]:
    """The types to which a later release cannot add a field or a variant, each by the place of its definition."""
    for (path, _), key in api.defined.items():
        if str(key[1]) not in api.crates[key[0]]["index"]:
            continue
        item = api.item(*key)
        kind, about = kind_of(item["inner"])
        if kind in ("struct", "enum") and not is_open(item):
            _, fields = kind_of(about.get("kind", "unit"))
            is_partial = None in fields if isinstance(fields, list) else fields and fields["has_stripped_fields"]
            if not is_partial or any(f" {api.names.get(key)} {{ ..it }}" in line for line in lines):
                yield "::".join(path)


def compiling(built: Built, crates: Crates, lines: set[str], scratch: Path) -> set[str]:
    """Leaves out the guesses that do not compile against the release. rustc reports errors in several passes, hence the loop."""
    while True:
        ordered = sorted(lines)
        (scratch / "lines.rs").write_text("\n".join(ordered))
        (scratch / "main.rs").write_text((OUT / "support.rs").read_text() + 'include!("lines.rs");')
        arguments = ["--crate-type=lib", "--emit=metadata", "--cap-lints=allow", "--error-format=json", f"--out-dir={scratch}"]
        done = subprocess.run(built.rustc(scratch / "main.rs", crates, f"-L{scratch}", *arguments), stderr=subprocess.PIPE, text=True)
        if done.returncode == 0:
            return lines
        failed = {
            ordered[span["line_start"] - 1]: error["message"]
            for error in map(json.loads, done.stderr.splitlines())
            for span in error["spans"]
            if span["is_primary"] and span["file_name"].endswith("lines.rs")
        }
        wrong = [f"{message}\n    {line}" for line, message in failed.items() if not isinstance(line, Guess)]
        if wrong or not failed:
            sys.exit("the generator has written lines that do not compile:\n" + ("\n".join(wrong) or done.stderr))
        lines = lines - failed.keys()


def earlier_lines(crate: str) -> dict[str, set[str]]:
    """The lines that a crate's file has already, each with its builds."""
    file = OUT / f"{crate}.rs"
    text = file.read_text() if file.exists() else ""
    builds_of: dict[str, set[str]] = defaultdict(set)
    for names, body in re.findall(r"^mod (\w+) \{\nuse crate::\*;\n(.*?)\n\}$", text, re.MULTILINE | re.DOTALL):
        for line in body.splitlines():
            builds_of[line].update(names.split("_"))
    return builds_of


def write(commit: str, builds: dict[str, tuple[Api, Built]], scratch: Path) -> None:
    """Writes a file for each crate. A line stands in a module for the builds in which the release has its item."""
    notice = f"Written by `scripts/generate.py {commit}`. Do not edit."
    found = {crate: earlier_lines(crate) for crate in CRATES}
    for build, (api, built) in builds.items():
        lines = {crate: set(uses(api, crate)) for crate in api.crates}
        crates = built.without_features(scratch) if build == "plain" else built.crates()
        kept = compiling(built, crates, set().union(*lines.values()), scratch)
        for crate in lines:
            for line in lines[crate] & kept:
                found[crate][line].add(build)
    for crate, builds_of in found.items():
        text = f"// {notice}\n"
        for names in sorted({tuple(build for build in builds if build in names) for names in builds_of.values()}):
            body = "\n".join(sorted(line for line in builds_of if builds_of[line] == set(names)))
            text += f"\n#[cfg(any({', '.join(names)}))]\nmod {'_'.join(names)} {{\nuse crate::*;\n{body}\n}}\n"
        (OUT / f"{crate}.rs").write_text(text)
    updates = [line for builds_of in found.values() for line in builds_of if "..it" in line]
    closed = sorted({name for api, _ in builds.values() for name in closed_types(api, updates)})
    (OUT / "closed_types.txt").write_text("\n".join([f"# {notice}", *closed, ""]))
    _, ordinary = builds["featured"]
    features = [f"{package}/{name}" for package in PROMISED for name in ordinary.features(package)]
    (OUT / "features.txt").write_text("\n".join([f"# {notice}", *features, ""]))


def describe(built: Built, out: Path, with_features: bool) -> Api:
    """Lets rustdoc describe each published crate of a build as JSON."""
    for package in PROMISED:
        name = crate_of(package)
        crates = built.crates(package)
        if not crates.pop(name, None):
            continue
        source = built.root / built.published[package] / "src/lib.rs"
        _, *arguments = built.rustc(source, crates, f"--crate-name={name}", f"--out-dir={out}")
        if with_features:
            arguments += [f'--cfg=feature="{feature}"' for feature in built.features(package)]
        command = ["rustdoc", *arguments, "-Zunstable-options", "--output-format=json", "--cap-lints=allow"]
        # Only rustdoc sees RUSTC_BOOTSTRAP. If cargo saw it, cargo would compile many dependencies again.
        subprocess.run(command, check=True, env=built.environment(package) | {"RUSTC_BOOTSTRAP": "1"})
    return Api(out, CRATES)


def main(commit: str) -> None:
    release = Path(subprocess.run([ROOT / ".ci/extract", commit], check=True, stdout=subprocess.PIPE, text=True).stdout.strip())
    target = release.parents[1]
    check = ["cargo", "check", "--locked", "--lib", "--manifest-path", str(release / "Cargo.toml")]
    ordinary = Built(release, [*check, *(f"--package={package}" for package in PROMISED), "--all-features", f"--target-dir={target}"])
    os.environ["RUSTFLAGS"] = "--cfg madsim"
    simulated = ["--package=lovebird", "--package=lovebird-simulation", "--profile=simulation", f"--target-dir={target}/madsim"]
    madsim = Built(release, [*check, *simulated])

    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        builds = {"plain": ordinary, "featured": ordinary, "madsim": madsim}
        described = {build: (describe(built, scratch / build, build == "featured"), built) for build, built in builds.items()}
        write(commit, described, scratch)


if __name__ == "__main__":
    main(sys.argv[1])
