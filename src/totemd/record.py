"""The `@record` decorator, which defines the fast value classes used for packets, events and IO requests.

A record is a slotted dataclass that only the type checker treats as frozen: freezing it at run time would make
construction about six times as slow.

Only the constructor is generated for each class. Generating every method, as `dataclass` does, would take a tenth of
the daemon's startup time, and generic comparison and hashing are nearly as fast.
"""

from collections.abc import Callable
from dataclasses import MISSING, dataclass, fields
from operator import attrgetter
from typing import TYPE_CHECKING, Any, TypeVar, dataclass_transform

T = TypeVar("T")


@dataclass_transform(frozen_default=True)
def record(cls: type[T]) -> type[T]:
    """Class decorator: turn `cls` into a hashable dataclass with slots, which only the type checker treats as frozen.

    Fields may have default values, but `default_factory` is not supported.
    """
    make: Callable[[type[T]], Any] = dataclass(init=False, repr=False, eq=False, slots=True)
    made = make(cls)
    compared = _getter(tuple(field.name for field in fields(made) if field.compare))

    def __eq__(self: object, other: object) -> bool:  # noqa: N807 - becomes the class's method
        return compared(self) == compared(other) if self.__class__ is other.__class__ else NotImplemented

    def __hash__(self: object) -> int:  # noqa: N807
        return hash(compared(self))

    _add_shared_members(made)
    made.__init__, made.__eq__, made.__hash__ = _constructor(made), __eq__, __hash__
    result: type[T] = made
    return result


def complete_compiled(cls: Any, declaration: str, module: dict[str, Any], subclassable: bool) -> None:
    """Make a record that mypyc has compiled as a plain class behave like one from `record`.

    Only the compiled build calls this (packaging/record_expansion.py). `declaration` is the source of the class without
    its methods, and `module` has the names that it uses.
    """
    declared: dict[str, Any] = {}
    exec(declaration, module, declared)
    model = dataclass(init=False, repr=False, eq=False)(declared[cls.__name__])
    for name in ("__doc__", "__annotations__", "__dataclass_fields__", "__dataclass_params__", "__replace__"):
        if hasattr(model, name):
            setattr(cls, name, getattr(model, name))
    cls.__slots__ = model.__match_args__
    _add_shared_members(cls)
    if subclassable:
        # Use the state of a class with slots, so that each build reads the other's pickles. pickle would refuse an
        # extension type whose method is object's own.
        cls.__getstate__ = lambda self: object.__getstate__(self)
        del cls.__setstate__
    else:
        # mypyc creates no instance of such a class without calling its constructor.
        cls.__reduce__ = lambda self: (cls, tuple(getattr(self, name) for name in cls.__slots__))


def _add_shared_members(made: Any) -> None:
    """Add the members that are the same in both builds."""
    names = tuple(field.name for field in fields(made))
    made._record_places = {name: place for place, name in enumerate(names)}
    made._record_values = staticmethod(_getter(names))
    made.__repr__ = _repr


if TYPE_CHECKING:
    from dataclasses import replace as replace
else:

    def replace(one, **changes):
        """Return a copy of the record `one`, with the fields given as keyword arguments replaced.

        The record must have at least two fields, because `attrgetter` returns no tuple for a single field.
        """
        # Three times as fast as `dataclasses.replace`.
        kind = one.__class__
        made = list(kind._record_values(one))
        for name, value in changes.items():
            made[kind._record_places[name]] = value
        return kind(*made)


def _getter(names: tuple[str, ...]) -> Callable[[object], object]:
    return attrgetter(*names) if names else lambda _: ()


def _constructor(made: Any) -> Callable[..., None]:
    """Generate an `__init__` method for the dataclass `made`, with one parameter per field."""
    parameters, lines, defaults = ["self"], [], {}
    for field in fields(made):
        default = ""
        if field.default is not MISSING:
            default = f"=default_{field.name}"
            defaults[f"default_{field.name}"] = field.default
        parameters.append(field.name + default)
        lines.append(f" self.{field.name} = {field.name}\n")
    # exec is safe here: the field names come from our own source.
    exec(f"def __init__({', '.join(parameters)}):\n{''.join(lines) or ' pass'}", defaults)
    made_init: Callable[..., None] = defaults["__init__"]
    made_init.__qualname__ = f"{made.__qualname__}.__init__"
    return made_init


def _repr(self: Any) -> str:
    values = ", ".join(f"{field.name}={getattr(self, field.name)!r}" for field in fields(self))
    return f"{type(self).__qualname__}({values})"
