"""The build step that generates the gRPC stubs of the public protocols, outside the source tree."""

import shutil
import tempfile
from pathlib import Path
from typing import Any

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PUBLIC = ["access", "admin", "common", "executor", "proxy", "scheduler"]


class GenerateStubs(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            raise RuntimeError("the stubs are generated during the installation: install without --editable")
        self.out = Path(tempfile.mkdtemp(prefix="proffer-stubs-"))
        protos = Path(self.root, "proto")
        files = [str(protos / "proffer" / name / "v1" / f"{name}.proto") for name in PUBLIC]
        outputs = [f"--{kind}_out={self.out}" for kind in ("python", "pyi", "grpc_python")]
        if protoc.main(["protoc", f"-I{protos}", *outputs, *files]) != 0:
            raise RuntimeError("protoc failed")
        for name in PUBLIC:
            package = self.out / "proffer" / name
            for directory in (package, package / "v1"):
                (directory / "__init__.py").touch()
            build_data["force_include"][str(package)] = f"proffer/{name}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        shutil.rmtree(self.out)
