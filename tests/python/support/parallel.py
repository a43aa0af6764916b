"""Runs the cases of a parametrised test at the same time, for cases that spend most of their time waiting."""

import contextlib
from concurrent.futures import ThreadPoolExecutor


@contextlib.contextmanager
def run_selected(request, parameter, function, jobs):
    """Calls `function` with the parameter of each selected test in the requesting file. Yields a future for each value."""
    values = [item.callspec.params[parameter] for item in request.session.items if item.module is request.module]
    pool = ThreadPoolExecutor(jobs)

    try:
        yield {value: pool.submit(function, value) for value in values}
    finally:
        pool.shutdown(cancel_futures=True)
