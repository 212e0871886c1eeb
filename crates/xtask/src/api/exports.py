"""Lists the exports of the package in the given directory. It is parsed, because importing it needs gRPC."""

import ast
import sys
from pathlib import Path


def load(module: str) -> list[ast.stmt]:
    return ast.parse(Path(sys.argv[1], f"{module}.py").read_bytes()).body


def function(path: str, node: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
    positional = node.args.posonlyargs + node.args.args
    defaults = [None] * (len(positional) - len(node.args.defaults)) + [*node.args.defaults, *node.args.kw_defaults]
    required = []
    for index, (parameter, default) in enumerate(zip(positional + node.args.kwonlyargs, defaults)):
        place = index if index < len(positional) else "keyword"
        if default:
            print(f"{path} parameter {place}: {parameter.arg}={ast.unparse(default)}")
        else:
            required.append(parameter.arg if index < len(positional) else f"{parameter.arg}=")
    kind = ["async"] * isinstance(node, ast.AsyncFunctionDef)
    print(f"{path}({', '.join(required)})", *kind, *map(ast.unparse, node.decorator_list))


def members(prefix: str, body: list[ast.stmt], only: str = "") -> None:
    for node in body:
        if isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
            name = node.name
        elif isinstance(node, (ast.Assign, ast.AnnAssign)):
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
        else:
            continue
        if only not in ("", name) or (name.startswith("_") and not name.endswith("__")):
            continue
        path = f"{prefix}.{name}"
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            function(path, node)
            continue
        print(path)
        if isinstance(node, ast.ClassDef):
            members(path, node.body)
            for base in node.bases:
                print(f"{path} extends {ast.unparse(base)}")
            for inner in ast.walk(node):
                if isinstance(inner, ast.Attribute) and isinstance(inner.ctx, ast.Store):
                    if ast.unparse(inner.value) == "self" and not inner.attr.startswith("_"):
                        print(f"{path}.{inner.attr}")


for statement in load("__init__"):
    if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "__all__":
        for export in ast.literal_eval(statement.value):
            print(f"__all__ has {export}")
    elif isinstance(statement, ast.ImportFrom) and statement.level == 1:
        for alias in statement.names:
            if statement.module:
                members("proffer", load(statement.module), alias.name)
            else:
                members(f"proffer.{alias.name}", [it for it in load(alias.name) if isinstance(it, ast.ClassDef)])
