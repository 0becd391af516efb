#!/usr/bin/env bash
# DuckDB 2.0.1 for Python: the relation that `sql` returns has no `fetchone`, and each `fetchall` runs its query again.
#
# `duckdb.sql("select count(*) ...").fetchone()` is how scripts for 1.x read one value. It now raises AttributeError, while the
# result of `execute` still has that method. Two fetches from one relation give two different results if the data has changed in between.
#
# Expected: the first row, as in 1.x.
# Use `fetchall()[0]`, or `execute`.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check duckdb==2.0.1
"$folder/venv/bin/python" - <<'END'
import duckdb

connection = duckdb.connect()
connection.execute("create table t as select 1 as a")
count = connection.sql("select count(*) from t")
first = count.fetchall()
connection.execute("insert into t values (2)")
seen = hasattr(count, "fetchone"), first, count.fetchall(), connection.execute("select 7").fetchone()
print("a relation has fetchone: {}; its fetches before and after an insert: {} {}; fetchone after execute: {}".format(*seen))
assert seen == (False, [(1,)], [(2,)], (7,))
END
