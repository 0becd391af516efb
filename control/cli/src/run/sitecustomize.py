"""The part of `citius run` inside a Python program. The run puts this file first into PYTHONPATH.

Amazon's SDKs prefer an endpoint in a program's code to AWS_ENDPOINT_URL_S3. The Rust crate `object_store` does the
opposite, so it must not see that variable. When a library on that crate is imported, the variable leaves the
environment of the C library, and stays in `os.environ`, which boto3 reads. The library gets the run as its default
endpoint instead, which its code can override. pyarrow would miss the variable, so its URIs then name the run.

Any Python 3.8 or later may run this, with or without the package `citius`.
"""

from __future__ import annotations

import os
import sys

# Importing `typing` would slow down every start.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any

S3_ENDPOINT, ANY_ENDPOINT = "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"
# `object_store` takes both for AWS_ENDPOINT_URL. Delta and Lance use the first of the three, and Polars the last.
FIRST_ENDPOINT, LAST_ENDPOINT = "AWS_ENDPOINT", "AWS_endpoint"
# Delta would otherwise take the endpoint for another server than Amazon, and ignore profiles and roles.
DELTA_AT_AMAZON = "AWS_FORCE_CREDENTIAL_LOAD"
# A program that changes one of these means another server or identity than the run has.
CHOICES = (S3_ENDPOINT, ANY_ENDPOINT, FIRST_ENDPOINT, "AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_CONFIG_FILE")
PYARROW_MODULE = "pyarrow._fs"

put_variable, remove_variable = os.putenv, os.unsetenv


class Run:
    """Watches the imports and the environment of this process. environment.rs describes the variables of the run."""

    def __init__(self) -> None:
        self.url = os.environ["CITIUS_RUN_URL"]
        self.default_url = os.environ.get("CITIUS_RUN_DEFAULT_URL")
        self.libraries = os.environ.get("CITIUS_RUN_LIBRARIES", "").split()
        self.has_left, self.is_hidden, self.serves_pyarrow = False, False, "pyarrow" not in self.libraries

    def start(self) -> None:
        for name in CHOICES:
            if os.environ.get(name, "") not in (chosen(name), self.default_url):
                # A Python parent has hidden that variable, if it is missing.
                if name != S3_ENDPOINT or name in os.environ:
                    return self.leave()
        if self.default_url and os.environ.get(FIRST_ENDPOINT) == self.default_url:
            os.environ.setdefault(S3_ENDPOINT, self.url)
        sys.meta_path.insert(0, self)
        # `os.environ` calls these for each change.
        os.putenv, os.unsetenv = self.putenv, self.unsetenv

    def putenv(self, name: Any, value: Any, /) -> None:
        text = os.fsdecode(name)
        if text in CHOICES and os.fsdecode(value) not in (chosen(text), self.url) and not self.has_left:
            self.leave()
        put_variable(name, value)

    def unsetenv(self, name: Any, /) -> None:
        if os.fsdecode(name) == ANY_ENDPOINT and chosen(ANY_ENDPOINT) and not self.has_left:
            self.leave()
        remove_variable(name)

    def leave(self) -> None:
        """Sends S3 requests where they would go without a run."""
        self.has_left, self.libraries = True, []
        if os.environ.get(S3_ENDPOINT) == self.url:
            del os.environ[S3_ENDPOINT]
            if "CITIUS_RUN_REPLACED_URL" in os.environ:
                os.environ[S3_ENDPOINT] = os.environ["CITIUS_RUN_REPLACED_URL"]
        for name in (FIRST_ENDPOINT, LAST_ENDPOINT):
            if self.default_url and os.environ.get(name) == self.default_url:
                del os.environ[name]
            remove_variable(name)
            if name in os.environ:
                put_variable(name, os.environ[name])

    def become_default(self) -> None:
        self.libraries, self.is_hidden = [], True
        remove_variable(S3_ENDPOINT)
        if PYARROW_MODULE in sys.modules:
            self.extend_pyarrow(sys.modules[PYARROW_MODULE])
        if not self.default_url:
            return
        put_variable(FIRST_ENDPOINT, self.default_url)
        if os.environ.get(ANY_ENDPOINT):
            # The other services of AWS still need it.
            remove_variable(ANY_ENDPOINT)
            put_variable(ANY_ENDPOINT, os.environ[ANY_ENDPOINT])
            put_variable(LAST_ENDPOINT, self.default_url)
        elif FIRST_ENDPOINT not in os.environ and DELTA_AT_AMAZON not in os.environ:
            put_variable(DELTA_AT_AMAZON, "true")

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        # Programs also look for packages that they never import, but not for the modules inside.
        package, _, module = name.partition(".")
        if module and package in self.libraries:
            self.become_default()
        extend = {"s3fs.core": extend_s3fs, PYARROW_MODULE: self.extend_pyarrow}.get(name)
        if extend is None:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if spec := finder.find_spec(name, path, target):
                call_after_import(spec.loader, extend)
                return spec
        return None

    def extend_pyarrow(self, module: ModuleType) -> None:
        """Only `FileSystem.from_uri` reads the variable, and pyarrow and pandas open each URI with that."""
        if not (self.is_hidden and self.serves_pyarrow):
            return
        try:
            import ctypes
            import functools
            import gc
        except ImportError:
            return
        original = module.FileSystem.from_uri

        @functools.wraps(original)
        def from_uri(uri: Any) -> Any:
            if isinstance(uri, str) and uri.startswith("s3://") and os.environ.get(S3_ENDPOINT) == self.url:
                uri = with_endpoint(uri, self.url)
            return original(uri)

        # The class is immutable, and replacing it would break `isinstance`.
        gc.get_referents(vars(module.FileSystem))[0]["from_uri"] = staticmethod(from_uri)
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(module.FileSystem))


def with_endpoint(uri: str, endpoint: str) -> str:
    """Adds an endpoint to a URI of pyarrow, unless that has one."""
    place, _, query = uri.partition("#")[0].partition("?")
    options = [option for option in query.split("&") if option]
    if any(option.startswith("endpoint_override=") for option in options):
        return uri
    return place + "?" + "&".join([*options, "endpoint_override=" + endpoint])


def extend_s3fs(module: ModuleType) -> None:
    try:
        extend = __import__("citius.run", fromlist=["extend"]).extend
    except ImportError:
        return
    extend(module.S3FileSystem)


def call_after_import(loader: Any, extend: Callable[[ModuleType], None]) -> None:
    execute = loader.exec_module

    def execute_and_extend(module: ModuleType) -> None:
        del loader.exec_module
        execute(module)
        extend(module)

    loader.exec_module = execute_and_extend


def chosen(name: str) -> str:
    """The value that the run has given to its command."""
    return os.environ.get("CITIUS_RUN_" + name, "")


def import_hidden_module() -> None:
    """Imports the `sitecustomize` that this one hides, if there is one."""
    here, own = os.path.dirname(__file__), sys.modules.pop(__name__)
    sys.path[:] = [folder for folder in sys.path if folder != here]
    try:
        __import__(__name__)
    except ImportError as error:
        if error.name != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, own)


if "CITIUS_RUN_URL" in os.environ:
    Run().start()
import_hidden_module()
