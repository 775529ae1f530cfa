"""Records what a release stores and offers, or checks a program against that. See docs/internals/compatibility.md."""

import argparse
import contextlib
from pathlib import Path

import conversion
import finalization
import interface
import migration
import sharded
import stored
from nodes import Program

import docs

CHECKS = {
    "node": stored.check_node,
    "cluster": stored.check_cluster,
    "backup": stored.check_backup,
    "encrypted-backup": stored.check_encrypted_backup,
    "sharded": sharded.check,
    "sharded-backup": sharded.check_backup,
    "interface": interface.check,
}
RECORDS = [stored.record_cluster, stored.record_node, stored.record_encrypted_backup, sharded.record, interface.record]
STEPS = {
    **{name: [check] for name, check in CHECKS.items()},
    "sharding": [stored.check_sharding],
    "finalization": [finalization.check],
    "migration": [migration.check_node, migration.check_recovered, migration.check_cluster],
    "migration-without-a-node": [migration.check_lost_node],
    "migration-and-back": [migration.check_last_release],
    "receipts": [stored.check_receipts],
    "conversion": [conversion.check],
    "docs": [docs.check],
    # A release must pass the checks against its own record.
    "record": [*RECORDS, *CHECKS.values()],
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=STEPS)
    parser.add_argument("program", type=Path, help="a build of dstore")
    parser.add_argument("scratch", type=Path, help="an empty directory")
    parser.add_argument("directory", type=Path, help="the record of a release; for `docs`, the repository")
    arguments = parser.parse_args()
    path, directory = arguments.program.resolve(), arguments.directory.resolve()
    for step in STEPS[arguments.task]:
        scratch = arguments.scratch / f"{step.__module__}.{step.__name__}"
        scratch.mkdir(parents=True)
        with contextlib.chdir(scratch), Program(path) as program:
            step(program, directory)


if __name__ == "__main__":
    main()
