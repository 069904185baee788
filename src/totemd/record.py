"""The `@record` decorator, which defines the fast value classes used for packets, events and IO requests.

A record is a slotted dataclass that only the type checker treats as frozen: freezing it at run time would make
construction about six times as slow.

`dataclass` itself would take a fifth of a command's startup time. So comparison and hashing are generic, which is
nearly as fast, and a class gets its dataclass metadata only when something asks for it.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import MISSING, Field, dataclass, fields
from functools import cache
from operator import attrgetter
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, TypeVar, dataclass_transform

T = TypeVar("T")

_METADATA = ("__dataclass_fields__", "__dataclass_params__", *["__replace__"] * (sys.version_info >= (3, 13)))

_WITH_FAKE_GLOBALS = 2
"""`annotationlib.Format.VALUE_WITH_FAKE_GLOBALS`."""


@dataclass_transform(frozen_default=True)
def record(cls: type[T]) -> type[T]:
    """Class decorator: turn `cls` into a hashable dataclass with slots, which only the type checker treats as frozen.

    Fields may have default values, but `default_factory` and `ClassVar` are not supported.
    """
    names = _field_names(cls)
    members = {name: value for name, value in vars(cls).items() if name not in ("__dict__", "__weakref__")}
    inherited: dict[str, Any] = getattr(cls, "_record_defaults", {})
    defaults = inherited | {name: members.pop(name, MISSING) for name in names}
    compared = _getter(tuple(name for name, it in defaults.items() if not isinstance(it, Field) or it.compare))

    def __eq__(self: object, other: object) -> bool:  # noqa: N807 - becomes the class's method
        return compared(self) == compared(other) if self.__class__ is other.__class__ else NotImplemented

    def __hash__(self: object) -> int:  # noqa: N807
        return hash(compared(self))

    members |= {
        "__qualname__": cls.__qualname__,
        "__slots__": tuple(name for name in names if name not in inherited),
        "__match_args__": tuple(defaults),
        "__init__": _constructor(cls.__qualname__, defaults),
        "__eq__": __eq__,
        "__hash__": __hash__,
        "_record_defaults": defaults,
        **{name: _Metadata() for name in _METADATA},
    }
    made = type(cls.__name__, cls.__bases__, members)
    _add_shared_members(made, tuple(defaults))
    return made


def _field_names(cls: type) -> tuple[str, ...]:
    """Return the annotated names, without resolving their types: one may be defined later, or imported lazily."""
    annotate = getattr(cls, "__annotate__", None)
    # The distribution's Python has evaluated them already.
    if annotate is not None:
        # annotationlib works the same way, but takes several times as long. The placeholders cannot do arithmetic.
        with suppress(TypeError):
            unresolved = FunctionType(annotate.__code__, _placeholders, closure=annotate.__closure__)
            return tuple(unresolved(_WITH_FAKE_GLOBALS))
    return tuple(cls.__annotations__)


class _Placeholder:
    """Stands for any part of an annotation."""

    def _itself(self, *arguments: object, **keywords: object) -> "_Placeholder":
        return self

    __call__ = __getattr__ = __getitem__ = __or__ = __ror__ = _itself

    def __iter__(self) -> Iterator[object]:
        return iter(())


_placeholders: dict[str, Any] = defaultdict(_Placeholder)


class _Metadata:
    """Stands in for an attribute that `dataclass` adds to a class, until its first use."""

    __slots__ = ("_made", "_name")

    def __set_name__(self, made: Any, name: str) -> None:
        self._made, self._name = made, name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        made, annotations = self._made, self._made.__annotations__
        members = {name: it for name in annotations if (it := made._record_defaults[name]) is not MISSING}
        # Without a docstring, `dataclass` would derive one, which is slow.
        members |= {"__annotations__": annotations, "__module__": made.__module__, "__doc__": made.__name__}
        model: Any = dataclass(init=False, repr=False, eq=False)(type(made.__name__, made.__bases__, members))
        for name in _METADATA:
            setattr(made, name, getattr(model, name))
        return getattr(made if instance is None else instance, self._name)


def complete_compiled(cls: Any, declaration: str, module: dict[str, Any], subclassable: bool) -> None:
    """Make a record that mypyc has compiled as a plain class behave like one from `record`.

    Only the compiled build calls this (packaging/record_expansion.py). `declaration` is the source of the class without
    its methods, and `module` has the names that it uses.
    """
    declared: dict[str, Any] = {}
    exec(declaration, module, declared)
    cls.__doc__ = declared[cls.__name__].__doc__
    model = dataclass(init=False, repr=False, eq=False)(declared[cls.__name__])
    for name in ("__annotations__", "__dataclass_fields__", "__dataclass_params__", "__replace__"):
        if hasattr(model, name):
            setattr(cls, name, getattr(model, name))
    cls.__slots__ = model.__match_args__
    cls._record_defaults = {field.name: field for field in fields(cls)}
    _add_shared_members(cls, cls.__slots__)
    if subclassable:
        # Use the state of a class with slots, so that each build reads the other's pickles. pickle would refuse an
        # extension type whose method is object's own.
        cls.__getstate__ = lambda self: object.__getstate__(self)
        del cls.__setstate__
    else:
        # mypyc creates no instance of such a class without calling its constructor.
        cls.__reduce__ = lambda self: (cls, tuple(getattr(self, name) for name in cls.__slots__))


def _add_shared_members(made: Any, names: tuple[str, ...]) -> None:
    """Add the members that are the same in both builds."""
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


def _constructor(owner: str, defaults: dict[str, Any]) -> Callable[..., None]:
    """Return an `__init__` method with one parameter per field."""
    names, values = tuple(defaults), [it.default if isinstance(it, Field) else it for it in defaults.values()]
    optional = tuple(value for value in values if value is not MISSING)
    if any(value is MISSING for value in values[len(values) - len(optional) :]):
        raise TypeError(f"in the record {owner}, a field without a default follows one with a default")
    code = _template(len(names)).replace(co_names=names, co_varnames=("self", *names), co_qualname=f"{owner}.__init__")
    return FunctionType(code, globals(), "__init__", optional or None)


@cache
def _template(count: int) -> CodeType:
    """Compile a constructor for `count` fields. Renaming them is much faster than compiling one for each class."""
    names = [f"field{number}" for number in range(count)]
    body = "".join(f" self.{name} = {name}\n" for name in names) or " pass"
    made: dict[str, FunctionType] = {}
    exec(f"def __init__(self, {', '.join(names)}):\n{body}", made)
    return made["__init__"].__code__


def _repr(self: Any) -> str:
    values = ", ".join(f"{field.name}={getattr(self, field.name)!r}" for field in fields(self))
    return f"{type(self).__qualname__}({values})"
