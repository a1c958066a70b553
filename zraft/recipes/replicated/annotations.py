"""Finds the classes that annotations name, and the fields that cannot be stored."""

from __future__ import annotations

import dataclasses
import dis
import inspect
import sys
import typing
from collections import ChainMap, Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from zraft.recipes.replicated.classes import RecordClass, StoredClass, field_names, stored_class
from zraft.recipes.replicated.values import BUILT_IN

_ABSTRACT_MODULES = ("typing", "typing_extensions", "collections.abc", "numbers", "types")


def _namespace(cls: type) -> Mapping[str, Any]:
    modules = [vars(sys.modules[base.__module__]) for base in cls.__mro__ if base.__module__ in sys.modules]
    return ChainMap({cls.__name__: cls}, *modules, *map(dict, map(vars, cls.__mro__)))


def _field_annotations(cls: type) -> dict[str, object]:
    if dataclasses.is_dataclass(cls):
        return {field.name: field.type for field in dataclasses.fields(cls)}
    try:
        return {name: each for base in cls.__mro__[::-1] for name, each in inspect.get_annotations(base).items()}
    except NameError:  # since Python 3.14, reading annotations evaluates them
        return {}


def _classes(annotation: Any, namespace: Mapping[str, Any], seen: dict[object, object]) -> Iterator[type]:
    """Yield the classes in an annotation, and in the fields of those classes."""
    annotation = getattr(annotation, "__forward_arg__", annotation)
    identity = (annotation, namespace.get("__name__")) if isinstance(annotation, str) else id(annotation)
    if identity in seen:
        return
    seen[identity] = annotation  # which keeps its id in use
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    parts: Iterable[object] = ()
    if isinstance(annotation, str):
        try:
            parts = [eval(annotation, {}, namespace)]
        except Exception:  # such as a name that is imported only for type checkers
            return
    elif origin is typing.Literal:
        parts = map(type, arguments)
    elif origin is typing.Annotated:
        parts = arguments[:1]
    elif origin is not None:
        parts = [origin, *arguments]
    elif not isinstance(annotation, type):  # a NewType, a type alias or a TypeVar
        parts = [getattr(annotation, name, None) for name in ("__supertype__", "__value__", "__bound__")]
    else:
        yield annotation
        if _is_typed_dict(annotation) or isinstance(stored_class(annotation), RecordClass):
            parts, namespace = _field_annotations(annotation).values(), _namespace(annotation)
    for part in parts:
        yield from _classes(part, namespace, seen)


def _is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, "__total__")


def annotated_classes(cls: type, methods: Iterable[Callable[..., Any]]) -> dict[str, StoredClass]:
    """Return the classes that the annotations of the fields and of these methods name, by the name to store."""
    found: list[type] = []
    for annotation in _field_annotations(cls).values():
        found += _classes(annotation, _namespace(cls), {})
    for method in methods:
        signature, namespace = inspect.signature(method), getattr(inspect.unwrap(method), "__globals__", {})
        for annotation in [signature.return_annotation, *(each.annotation for each in signature.parameters.values())]:
            found += _classes(annotation, ChainMap(namespace, dict(_namespace(cls))), {})
    classes = [stored for each in dict.fromkeys(found) if each not in BUILT_IN and (stored := stored_class(each))]
    names = [stored.cls.__qualname__.rpartition("<locals>.")[2] for stored in classes]
    counts = Counter(names)
    return {
        name if counts[name] == 1 else f"{stored.cls.__module__}.{name}": stored
        for name, stored in zip(names, classes, strict=True)
    }


def unstorable_fields(state: object) -> Iterator[str]:
    """Describe the fields of a dataclass whose annotations promise values that no checkpoint can hold."""
    cls = type(state)
    for name, annotation in _field_annotations(cls).items():
        default = getattr(state, name, None)
        for each in _classes(annotation, _namespace(cls), {}):
            if not _is_storable(each) and not _stands_in_for(default, each):
                advice = "use a supported type, or call zraft.recipes.register_type"
                yield f"{cls.__name__}.{name} cannot be replicated, because it holds {each.__name__}: {advice}"


def _is_storable(cls: type) -> bool:
    is_abstract = cls is object or cls.__module__ in _ABSTRACT_MODULES or getattr(cls, "_is_protocol", False)
    return cls in BUILT_IN or is_abstract or _is_typed_dict(cls) or stored_class(cls) is not None


def _stands_in_for(default: object, cls: type) -> bool:
    """Return whether the default shows that the annotation is loose, as with a plain dict for an `OrderedDict`."""
    is_container = isinstance(default, dict | list | tuple | set | frozenset)
    return issubclass(cls, type(default)) if is_container else default is not None


def unstored_attributes(cls: type, commands: Iterable[Callable[..., Any]]) -> Iterator[str]:
    """Describe the class attributes of a dataclass that were meant to be fields. Constants are left alone."""
    instructions = [each for method in commands for each in dis.get_instructions(inspect.unwrap(method))]
    assigned = {each.argval for each in instructions if each.opname == "STORE_ATTR"}
    used = {each.argval for each in instructions if each.opname == "LOAD_ATTR"}
    for name in sorted({name for base in cls.__mro__[:-1] for name in vars(base)} - set(field_names(cls))):
        value = inspect.getattr_static(cls, name)
        is_container = isinstance(value, dict | list | set) and not value and name in used and not name.isupper()
        is_variable = name in assigned and not hasattr(value, "__get__") and not name.startswith("__")
        if is_container or is_variable or isinstance(value, dataclasses.Field):
            advice = f"give it an annotation, and {cls.__name__} the decorator @dataclass"
            yield f"{cls.__name__}.{name} cannot be replicated, because it is not a field: {advice}"
