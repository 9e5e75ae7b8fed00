"""Celery: the result backend, with callers that wait for results."""

import os

from celery import Celery, group
from celery.contrib.testing.worker import start_worker

app = Celery(
    "tasks",
    broker="memory://",
    backend=f"redis://127.0.0.1:{os.environ['REDIS_PORT']}/4",
)
app.conf.update(task_track_started=True, result_extended=True)


@app.task
def add(one, other):
    return one + other


@app.task
def total(numbers):
    return sum(numbers)


@app.task
def blob(length):
    return "x" * length


@app.task
def fails():
    raise ValueError("no")


with start_worker(app, perform_ping_check=False, pool="threads", concurrency=4):
    assert add.delay(1, 2).get(timeout=30) == 3
    assert group(add.s(n, n) for n in range(20))().get(timeout=60) == [n + n for n in range(20)]
    assert len(blob.delay(20 << 20).get(timeout=60)) == 20 << 20
    failed = fails.delay()
    failed.get(timeout=30, propagate=False)
    assert failed.failed() and "no" in str(failed.result)
    kept = add.delay(5, 5)
    assert kept.get(timeout=30) == 10
    assert app.AsyncResult(kept.id).state == "SUCCESS"
    kept.forget()
    assert app.AsyncResult(kept.id).state == "PENDING"
