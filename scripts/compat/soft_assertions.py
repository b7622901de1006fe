"""Rewrites a test module's syntax tree so that a test can continue after a failed assertion.

`assert a and b, message` on line 7 becomes the following, where the context manager decides whether to continue:

    with __compat_check__("test_file.py:7/1", "a", False):
        assert a, message
    with __compat_check__("test_file.py:7/2", "b", False):
        assert b, message

Splitting at `and` lets the list waive a comparison of message text and still check the status code on the same line.

`assert time.monotonic() < deadline` is how the helpers of earlier releases end a wait. It raises `TimedOut` instead.
"""

from __future__ import annotations

import ast
import re

CHECK = "__compat_check__"
"""The name of the context manager. Its arguments are the location, the condition and `in_loop`."""
TIMED_OUT = "__compat_timed_out__"
"""The name of the exception for a missed deadline."""


class SoftAssertions(ast.NodeTransformer):
    """Wraps each assertion of the module `file_name`.

    `in_loop` is true in a `while` loop, which a failed assertion may be the only way to leave.
    """

    def __init__(self, file_name: str) -> None:
        self._file_name = file_name
        self._loop_depth = 0
        self.catching_lines: set[int] = set()
        """The lines of blocks that catch AssertionError. A failure inside them may be what the test expects."""

    def visit_While(self, node: ast.While) -> ast.AST:
        self._loop_depth += 1
        self.generic_visit(node)
        self._loop_depth -= 1
        return node

    def visit_Try(self, node: ast.Try) -> ast.AST:
        self._record_catching(node.body, [handler.type for handler in node.handlers if handler.type])
        return self.generic_visit(node)

    def visit_With(self, node: ast.With) -> ast.AST:
        self._record_catching(node.body, [item.context_expr for item in node.items])
        return self.generic_visit(node)

    def visit_Assert(self, node: ast.Assert) -> list[ast.stmt]:
        test = node.test
        if re.fullmatch(r"time\.monotonic\(\) < \w+", ast.unparse(test)):
            error = ast.Call(ast.Name(TIMED_OUT, ast.Load()), [node.msg] if node.msg else [], [])
            return [ast.fix_missing_locations(ast.copy_location(ast.If(test, [ast.Pass()], [ast.Raise(error)]), node))]
        conditions = test.values if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And) else [test]
        statements: list[ast.stmt] = []
        for number, condition in enumerate(conditions, 1):
            location = f"{self._file_name}:{node.lineno}" + (f"/{number}" if len(conditions) > 1 else "")
            arguments: list[ast.expr] = [
                ast.Constant(location), ast.Constant(ast.unparse(condition)), ast.Constant(self._loop_depth > 0)]
            check = ast.Call(ast.Name(CHECK, ast.Load()), arguments, [])
            assertion = ast.copy_location(ast.Assert(condition, node.msg), node)
            wrapped = ast.copy_location(ast.With([ast.withitem(check)], [assertion]), node)
            statements.append(ast.fix_missing_locations(wrapped))
        return statements

    def _record_catching(self, body: list[ast.stmt], catchers: list[ast.expr]) -> None:
        if any("AssertionError" in ast.unparse(catcher) for catcher in catchers):
            self.catching_lines.update(range(body[0].lineno, (body[-1].end_lineno or body[-1].lineno) + 1))
