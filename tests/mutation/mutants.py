"""Lists the mutants that cosmic-ray's operators make of a file."""

import ast
from collections.abc import Iterator
from typing import NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

Position = tuple[int, int]


class Mutant(NamedTuple):
    path: str
    operator: str
    occurrence: int
    line: int
    column: int
    original: str

    @property
    def name(self) -> str:
        """It has no line number, so that it survives changes elsewhere in the file."""
        return f"{self.path} {self.operator} {self.column} {self.original}"

    def apply(self, source: str) -> str:
        return mutate_code(source, get_operator(self.operator)(), self.occurrence)


def mutants_of(path: str, source: str) -> Iterator[Mutant]:
    """Yield all mutants, except those of type annotations, which are never evaluated."""
    nodes, lines, annotations = list(ast_nodes(get_ast(source))), source.splitlines(), list(_annotations(source))
    for name in sorted(operator_names()):
        if get_operator(name).arguments():
            continue
        operator = get_operator(name)()
        starts = (start for node in nodes for start, _ in operator.mutation_positions(node))
        for occurrence, (line, column) in enumerate(starts):
            if not any(start <= (line, column) < end for start, end in annotations):
                yield Mutant(path, name, occurrence, line, column, lines[line - 1].strip())


def _annotations(source: str) -> Iterator[tuple[Position, Position]]:
    for node in ast.walk(ast.parse(source)):
        if found := getattr(node, "annotation", None) or getattr(node, "returns", None):
            yield (found.lineno, found.col_offset), (found.end_lineno, found.end_col_offset)
