"""Rewrites a test module's syntax tree so that a test can continue after a failed assertion.

`assert a and b, message` on line 7 becomes the following, where the context manager decides whether to continue:

    with __compat_check__("test_file.py:7/1", "a", False):
        assert a, message
    with __compat_check__("test_file.py:7/2", "b", False):
        assert b, message

Splitting at `and` lets the list waive a comparison of message text and still check the status code on the same line.
"""

from __future__ import annotations

import ast

CHECK = "__compat_check__"
"""The name of the context manager. Its arguments are the location, the condition and `controls_flow`."""


class SoftAssertions(ast.NodeTransformer):
    """Wraps each assertion of the module `file_name`.

    `controls_flow` is true in a `while` loop and where AssertionError is caught, because a failure there ends the loop
    or selects a branch. Continuing after such an assertion could hang the test or change its meaning.
    """

    def __init__(self, file_name: str) -> None:
        self._file_name = file_name
        self._controls_flow = False

    def visit_While(self, node: ast.While) -> ast.AST:
        return self._visit_children(node, controls_flow=True)

    def visit_Try(self, node: ast.Try) -> ast.AST:
        catches = any(handler.type and "AssertionError" in ast.unparse(handler.type) for handler in node.handlers)
        return self._visit_children(node, controls_flow=self._controls_flow or catches)

    def visit_With(self, node: ast.With) -> ast.AST:
        catches = any("AssertionError" in ast.unparse(item) for item in node.items)
        return self._visit_children(node, controls_flow=self._controls_flow or catches)

    def visit_Assert(self, node: ast.Assert) -> list[ast.stmt]:
        test = node.test
        conditions = test.values if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And) else [test]
        statements: list[ast.stmt] = []
        for number, condition in enumerate(conditions, 1):
            location = f"{self._file_name}:{node.lineno}" + (f"/{number}" if len(conditions) > 1 else "")
            arguments: list[ast.expr] = [
                ast.Constant(location), ast.Constant(ast.unparse(condition)), ast.Constant(self._controls_flow)]
            check = ast.Call(ast.Name(CHECK, ast.Load()), arguments, [])
            assertion = ast.copy_location(ast.Assert(condition, node.msg), node)
            wrapped = ast.copy_location(ast.With([ast.withitem(check)], [assertion]), node)
            statements.append(ast.fix_missing_locations(wrapped))
        return statements

    def _visit_children(self, node: ast.AST, *, controls_flow: bool) -> ast.AST:
        outer, self._controls_flow = self._controls_flow, controls_flow
        self.generic_visit(node)
        self._controls_flow = outer
        return node
