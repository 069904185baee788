"""Helpers that turn a request builder into a client method with the same parameters and docstring.

The helper `awaited` makes async methods, and the helper `answered` makes blocking methods. For example, writing
`status = awaited(requests.status)` in a client class lets users call `await client.status()`.
"""

from collections.abc import Callable, Coroutine
from functools import update_wrapper
from types import NoneType
from typing import Any, Concatenate, ParamSpec, TypeVar, get_args

from totemd.client.requests import Request

P = ParamSpec("P")
T = TypeVar("T")


def awaited(make: Callable[P, Request[T]]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Create an async client method that builds a request with `make`, sends it and returns the reply."""

    async def method(self: Any, /, *arguments: P.args, **named: P.kwargs) -> T:
        answer: T = await self.call(make(*arguments, **named))
        return answer

    _describe(method, make)
    return method


def answered(make: Callable[P, Request[T]], *, timeout_s: float | None = None) -> Callable[Concatenate[Any, P], T]:
    """Create a blocking client method that builds a request with `make`, sends it and returns the reply.

    `timeout_s` defaults to the connection's timeout.
    """

    def method(self: Any, /, *arguments: P.args, **named: P.kwargs) -> T:
        answer: T = self.call(make(*arguments, **named), timeout_s=timeout_s)
        return answer

    _describe(method, make)
    return method


def _describe(method: Callable[..., Any], make: Callable[..., Request[Any]]) -> None:
    """Copy the name, docstring and parameters of the request builder `make` to the client `method` that wraps it."""
    # `make` only builds a request, whereas the method also sends it. So the method's return type is the reply's.
    update_wrapper(method, make)
    (answer,) = get_args(make.__annotations__["return"])
    returned = None if answer is NoneType else answer
    method.__annotations__ = {**make.__annotations__, "return": returned}
    vars(method)["__wrapped__"] = _Signed(make, returned)


class _Signed:
    """Gives `inspect.signature` a method's signature on demand. Importing inspect would slow every command's start."""

    def __init__(self, make: Callable[..., Request[Any]], returned: object) -> None:
        self.__wrapped__, self._returned = make, returned

    @property
    def __signature__(self) -> object:
        from inspect import Parameter, signature

        made = signature(self.__wrapped__)
        parameters = [Parameter("self", Parameter.POSITIONAL_OR_KEYWORD), *made.parameters.values()]
        return made.replace(parameters=parameters, return_annotation=self._returned)
