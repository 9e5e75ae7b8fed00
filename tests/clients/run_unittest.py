"""Runs the named tests like `python -m unittest`, but fails if one is skipped or a name has no tests.

A Rust test that calls this can only pass or fail, so it must not pass for a test that did not run.
"""

import sys
import unittest


def main(names: list[str]) -> None:
    suites = {name: unittest.defaultTestLoader.loadTestsFromName(name) for name in names}
    if not suites:
        sys.exit("expected the name of a module, class or test")
    for name, suite in suites.items():
        if not suite.countTestCases():
            sys.exit(f"{name} has no tests")
    result = unittest.TextTestRunner(verbosity=2, buffer=True).run(unittest.TestSuite(suites.values()))
    for test, reason in result.skipped:
        print(f"{test} was skipped, which counts as a failure: {reason}", file=sys.stderr)
    if result.skipped or not result.wasSuccessful():
        sys.exit(1)


if __name__ == "__main__":
    main(sys.argv[1:])
