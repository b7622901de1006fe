"""Libraries that are loaded before a process's own, and change what it is told: each is a file of C beside this one."""

import pathlib
import shutil
import subprocess


def compiled(name: str, folder: pathlib.Path, *flags: str) -> pathlib.Path:
    """The library made from `name`.c, in `folder`."""
    compiler = shutil.which("clang") or shutil.which("cc")
    assert compiler, "Swift's toolchain brings clang"
    library, source = folder / f"{name}.so", pathlib.Path(__file__).with_name(f"{name}.c")
    subprocess.run(
        [compiler, "-O2", "-Wall", "-Werror", *flags, "-shared", "-fPIC", "-o", library, source], check=True)
    return library
