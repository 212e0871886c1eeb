"""Compares how files are read: a project must give the same definitions as the output of `docker compose config` for it."""

import json
import random
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness import FAILURES, run
from sides import Proffer

VARIABLES = ["$SET", "${SET}", "${UNSET}", "${EMPTY:-default}", "${EMPTY-default}", "${UNSET-$SET}", "${SET:+other}", "${UNSET:-${EMPTY:-a b}}", "$$SET", "a$SET-b"]
DATE, EXPANDED_DATE = "2024-01-02", "2024-01-02 00:00:00 +0000 UTC"
SCALARS = ["plain", "two words", "1.10", "010", "1e3", "0x1f", "true", "yes", "no", "null", '""', "'it''s'", '"a\\tb"', "a=b", DATE, "é"]
DOTENV = ["SET=value", "SET='a $b'", 'SET="a\\nb"', "export SET=value # comment", "SET = spaced", "SET=a#b", "OTHER=x\nSET=${OTHER}y", "SET: colon"]
# The alternatives for each key, as YAML. `V` stands for a random value.
KEYS = {
    "environment": ["{A: V, B: V}", "{B: V, SET: }", '["A=V", C=1, SET]', "*variables", "{<<: *variables, A: V}"],
    "labels": ["{a: V}", '["a=V", b]'],
    "command": ['"run V"', '[run, "V"]', "run 'a b' c\\ d", "[]", '""'],
    "entrypoint": ["/bin/sh -c", '[init, "V"]'],
    "ports": ["[80]", '["8080:80", "8081:81/udp"]', '["9000-9001:90-91"]', '["127.0.0.1:5432:5432"]', "[{target: 80, published: 8080}]"],
    "volumes": ["[data:/data]", '["data:/data:ro", /anonymous]', "[./base.yaml:/data/../etc/base.yaml:ro]", "[{type: volume, source: data, target: /other/}]"],
    "tmpfs": ["/run", '[/tmp, "/cache:size=1m"]'],
    "env_file": ["app.env", "[app.env, {path: missing, required: false}]"],
    "extra_hosts": ['["a:10.0.0.1"]', '["b=10.0.0.2"]', "{a: 10.0.0.3}"],
    "dns": ["10.0.0.1", "[10.0.0.2, 10.0.0.3]"],
    "cap_drop": ["[CHOWN]", "[KILL, CHOWN]"],
    "ulimits": ["{nofile: 100}", "{nofile: {soft: 10, hard: 20}, core: 0}"],
    "sysctls": ["{net.core.somaxconn: 10}", "[net.core.somaxconn=20]"],
    "healthcheck": ['{test: "check V"}', '{test: [CMD, check, "V"], interval: 1m1s}', "{test: [CMD-SHELL, check], retries: 5}", "{disable: true}"],
    "networks": ["[back]", "{back: {aliases: [alias]}}", "[default, back]"],
    "depends_on": ["[db]", "{db: {condition: service_started, restart: true}}"],
    "mem_limit": ["1g", "512M", "268435456", "1.5gb"],
    "cpus": ["0.5", '"2"'],
    "restart": ["always", '"no"', "on-failure:2"],
    "user": ['"1000"', '"1000:1000"', "app"],
    "stop_grace_period": ["1m30s", "5s"],
    "read_only": ["true", '"false"'],
}


def value(dice: random.Random, is_quoted: bool) -> str:
    return dice.choice(VARIABLES) if is_quoted else dice.choice([*SCALARS, *(f'"{it}"' for it in VARIABLES)])


def service(dice: random.Random, is_override: bool) -> str:
    lines = []
    for key in dice.sample(list(KEYS), dice.randint(2, 8)):
        template = dice.choice(KEYS[key])
        text = re.sub(r'V("?)', lambda found: value(dice, bool(found[1])) + found[1], template)
        tag = dice.choice(["", "", "", "!override ", "!reset "]) if is_override and not text.startswith("*") else ""
        lines.append(f"    {key}: {tag}{text}\n")
    return "".join(lines)


def generate(dice: random.Random, directory: Path) -> Path:
    directory.mkdir(parents=True)
    start = "x-variables: &variables {A: anchor, D: anchor}\nservices:\n"
    extends = dice.choice(["", "    extends: {file: base.yaml, service: base}\n"])
    files = {
        ".env": dice.choice(DOTENV) + "\nEMPTY=\n",
        "app.env": dice.choice(DOTENV).replace("SET", "E") + "\nA=file\n",
        "base.yaml": f"{start}  base:\n{service(dice, False)}",
        "compose.yaml": f"{start}  db: {{image: db}}\n  app:\n    image: app\n{extends}{service(dice, False)}volumes: {{data: }}\nnetworks: {{back: }}\n",
        "compose.override.yaml": f"{start}  app:\n{service(dice, True)}",
    }
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


def config(directory: Path) -> str | None:
    with suppress(*FAILURES):
        return run("docker-compose", "--project-name", directory.name, "config", cwd=directory)
    return None


def leaves(document: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Lists of objects are compared as sets, because Compose sorts some of them."""
    if isinstance(document, dict):
        for key, child in document.items():
            yield from leaves(child, f"{path}/{key}")
    elif isinstance(document, list) and document and isinstance(document[0], dict):
        for child in document:
            if child.get("key") == "add-host":
                # Both separators mean the same.
                child["value"] = child["value"].replace(":", "=", 1)
            yield from leaves(child, f"{path}/{child['id']}") if "id" in child else [(f"{path}/{json.dumps(child, sort_keys=True)}", "present")]
    else:
        yield path, json.dumps(document)


def compare(side: Proffer, directory: Path, resolved: str | None) -> tuple[dict[str, str], dict[str, str]]:
    """Docker's and proffer's reading of a project. `resolved` is None if Docker refuses it."""
    own, _ = side.convert(directory)
    if resolved is None:
        return {"resolved/invalid": "refused"}, {"resolved/invalid": "refused" if own is None else "accepted"}
    (directory / "resolved.yaml").write_text(resolved.replace(EXPANDED_DATE, f'"{DATE}"'))
    both = [side.convert(directory, "resolved.yaml")[0], own]
    theirs, ours = ({"resolved/accepted": json.dumps(it is not None), **dict(leaves(it or {}, "resolved"))} for it in both)
    return theirs | ({"resolved/date": EXPANDED_DATE} if EXPANDED_DATE in resolved else {}), ours


def specification() -> Any:
    """The schema with which the installed Compose validates files."""
    program = Path(shutil.which("docker-compose") or "docker-compose").read_bytes()
    found = re.search(rb'\{\s*"\$schema"[^{]{0,200}compose_spec', program)
    assert found, "this docker-compose has no embedded schema"
    return json.JSONDecoder().raw_decode(program[found.start() :][:1_000_000].decode(errors="ignore"))[0]


def keys(node: Any, definitions: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """The path of every key. `*` stands for a name, and `[]` for an entry of a list."""
    node = definitions[node["$ref"].rpartition("/")[2]] if "$ref" in node else node
    for alternative in (*node.get("oneOf", []), *node.get("anyOf", [])):
        yield from keys(alternative, definitions, path)
    if "items" in node:
        yield from keys(node["items"], definitions, (*path, "[]"))
    for name, child in node.get("properties", {}).items():
        yield (*path, name)
        yield from keys(child, definitions, (*path, name))
    for pattern, child in node.get("patternProperties", {}).items():
        if not pattern.startswith("^x-"):
            yield from keys(child, definitions, (*path, "*"))


def has(document: Any, path: tuple[str, ...]) -> bool:
    if not path:
        return True
    if path[0] == "[]":
        return isinstance(document, list) and any(has(it, path[1:]) for it in document)
    return isinstance(document, dict) and any(has(child, path[1:]) for key, child in document.items() if path[0] in ("*", key))


def treatment(side: Proffer, path: tuple[str, ...], directory: Path) -> str:
    """What `convert` says about a key that no case has."""
    mount = {"type": "volume", "source": "a", "target": "/a"}
    document: Any = {
        "services": {"a": {"image": "a", "networks": {"a": {}}, "volumes": [mount], "secrets": [{"source": "a"}], "configs": [{"source": "a"}]}},
        "networks": {"a": {}},
        "volumes": {"a": {}},
        "secrets": {"a": {"environment": "HOME"}},
        "configs": {"a": {"content": "a"}},
    }
    node, steps = document, [0 if it == "[]" else "a" if it == "*" else it for it in path]
    for step, following in zip(steps, steps[1:]):
        node = node[0] if step == 0 else node.setdefault(step, [{}] if following == 0 else {})
    node[steps[-1]] = "1"
    (directory / "compose.yaml").write_text(json.dumps(document))
    shown = "".join("[0]" if it == 0 else f".{it}" for it in steps)[1:]
    _, messages = side.convert(directory)
    found = re.search(rf"{re.escape(shown)}: is (not supported|ignored)", messages)
    return "without a case" if not found else "ignored" if found[1] == "ignored" else "refused"


def untested_keys(side: Proffer, documents: list[Any], directory: Path) -> dict[str, str]:
    directory.mkdir(parents=True)
    schema, found = specification(), {}
    for path in dict.fromkeys(keys(schema, schema["$defs"])):
        if not any(has(it, path) for it in documents) and not any(path[: len(outer)] == outer for outer in found):
            found[path] = treatment(side, path, directory)
    return {f"key/{how}/{'.'.join(it for it in path if it not in ('*', '[]'))}": how for path, how in found.items()}
