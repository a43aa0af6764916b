"""Runs the tests of this folder against $QUORATE_BIN. The arguments are those of unittest, such as `-k PATTERN`."""

import sys
import unittest

from . import harness

with harness.running_clusters:
    arguments = ["management", "discover", "--start-directory=management", "--top-level-directory=.", *sys.argv[1:]]

    # pika warns about each BlockingConnection.
    result = unittest.main(module=None, argv=arguments, exit=False, warnings="ignore").result

if not result.wasSuccessful():
    print("The logs and data are in", *harness.directories)
    sys.exit(1)

harness.remove_directories()
