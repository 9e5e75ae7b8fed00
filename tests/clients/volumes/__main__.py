"""Runs the named tests in a mount namespace of their own, so that no mount outlasts them."""

import os
import sys

names = [f"volumes.{name}" for name in sys.argv[1:]]
os.execvp("unshare", ["unshare", "--map-root-user", "--mount", sys.executable, "-B", "-m", "run_unittest", *names])
