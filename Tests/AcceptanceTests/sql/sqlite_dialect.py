"""Lets plain SQLite compute what a statement means in PostgreSQL, for the forms that the tests generate."""

import re
import sqlite3


def connect():
    connection = sqlite3.connect(":memory:")
    connection.execute("PRAGMA case_sensitive_like = ON")
    return connection


def with_nulls_greatest(sql):
    """Adds NULLS FIRST or NULLS LAST to each term of ORDER BY that has neither."""
    result, sorting, words = "", [False], []
    for token in [*re.findall(r"'[^']*'|\w+|\s+|.", sql, re.DOTALL), ""]:
        word = token.upper()
        if sorting[-1] and word in (",", ")", "LIMIT", "ROWS", "RANGE", ""):
            if words[-2] != "NULLS":
                result += " NULLS FIRST " if words[-1] == "DESC" else " NULLS LAST "
            sorting[-1] = word == ","
        if word == "(":
            sorting.append(False)
        elif word == ")":
            sorting.pop()
        elif word == "BY" and words[-1] == "ORDER":
            sorting[-1] = True
        words += [word] if word.strip() else []
        result += token
    return result
