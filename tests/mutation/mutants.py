"""Lists the mutants of a file: small changes that a programmer could make by mistake, and that still run."""

import ast
from collections.abc import Iterator
from copy import copy
from typing import NamedTuple

SWAPPED = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.FloorDiv,
    ast.FloorDiv: ast.Mult,
}
OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}
DELETABLE = (ast.Expr, ast.AugAssign, ast.Delete, ast.Raise, ast.Break, ast.Continue, ast.Return)


class Mutant(NamedTuple):
    """`node` is replaced by `replacement`."""

    path: str
    function: str
    node: ast.AST
    replacement: str

    @property
    def change(self) -> str:
        return f"{ast.unparse(self.node)}  ->  {self.replacement}"

    @property
    def name(self) -> str:
        """It has no line number, so that it survives changes elsewhere in the file."""
        return f"{self.path} {self.function} {self.node.col_offset} {self.change}"

    def apply(self, source: str) -> str:
        node, lines = self.node, source.encode().splitlines(keepends=True)  # the columns count bytes
        before = b"".join(lines[: node.lineno - 1]) + lines[node.lineno - 1][: node.col_offset]
        after = lines[node.end_lineno - 1][node.end_col_offset :] + b"".join(lines[node.end_lineno :])
        replacement = self.replacement if isinstance(node, ast.stmt) else f"({self.replacement})"
        return before.decode() + replacement + after.decode()


def mutants_of(path: str, source: str) -> Iterator[Mutant]:
    """Yield the mutants of all functions. Constants outside them are mostly tuning, which tests leave free."""
    for function in _functions(ast.parse(source)):
        for statement in function.body:
            for node in _executed(statement):
                for replacement in _replacements(node):
                    yield Mutant(path, function.name, node, ast.unparse(replacement))


def _functions(parent: ast.Module | ast.ClassDef) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in parent.body:
        if isinstance(node, ast.ClassDef):
            yield from _functions(node)
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield node


def _executed(node: ast.AST) -> Iterator[ast.AST]:
    """Walk a statement, except for docstrings, assertions, annotations and the texts of messages."""
    is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    if is_docstring or isinstance(node, (ast.Assert, ast.JoinedStr)):
        return
    yield node
    annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
    for child in ast.iter_child_nodes(node):
        if child not in annotations:
            yield from _executed(child)


def _replacements(node: ast.AST) -> Iterator[ast.AST]:
    if _is_deletable(node):
        yield ast.Pass()
    match node:
        case ast.BoolOp(values=values):
            for omitted in values:
                yield _with(node, values=[value for value in values if value is not omitted])
        case ast.Compare(ops=operators):
            for at, operator in enumerate(operators):
                yield _with(node, ops=[*operators[:at], SWAPPED[type(operator)](), *operators[at + 1 :]])
        case ast.BinOp(op=operator) | ast.AugAssign(op=operator) if type(operator) in SWAPPED:
            yield _with(node, op=SWAPPED[type(operator)]())
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            yield operand
        case ast.IfExp(body=body, orelse=otherwise):
            yield from (body, otherwise)
        case ast.Name(id=name, ctx=ast.Load()) if name in OPPOSITES:
            yield ast.Name(OPPOSITES[name])
        case ast.Constant(value=bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(value=int(value)):
            yield ast.Constant(value + 1)


def _is_deletable(node: ast.AST) -> bool:
    """Deleting the assignment of a local variable would only raise NameError."""
    if isinstance(node, ast.Assign):
        return not any(isinstance(each, ast.Name) and type(each.ctx) is ast.Store for each in ast.walk(node))
    return isinstance(node, DELETABLE)


def _with(node: ast.AST, **fields: object) -> ast.AST:
    changed = copy(node)
    vars(changed).update(fields)
    return changed
