"""The sources that need nothing but a `Watched`. Each module here names its class SOURCE, and is found by itself."""

from importlib import import_module
from pkgutil import iter_modules

from totemd.ha.runner.sources.source import HostSource, ServiceSource


def all_hazards() -> list[type[HostSource | ServiceSource]]:
    return [import_module(f"{__name__}.{module.name}").SOURCE for module in iter_modules(__path__)]
