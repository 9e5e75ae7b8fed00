"""Tests the judges and the schedule on random inputs, without any process."""

import math
import random
from collections.abc import Callable

import pytest

from . import stalls, trends
from .content import MIB, THRESHOLDS, content, random_size
from .ledger import Change, History, Outcome, Promise
from .schedule import FAULTS, Schedule
from .stalls import Excuse
from .trends import Verdict

seeds = pytest.mark.parametrize("seed", range(20))
HOUR = 3600


def write(history: History, size: int | None, outcome: Outcome = Outcome.ACKNOWLEDGED) -> bytes | None:
    change = history.begin(size)
    history.end(change, outcome)
    return history.data(change)


@seeds
@pytest.mark.parametrize("promise", Promise)
def test_ledger_accepts_whatever_a_correct_cache_returns(seed: int, promise: Promise) -> None:
    rng = random.Random(seed)
    history = History("key", promise)
    stored = None
    delayed: list[Change] = []
    # Each read has its floor, and the values that the key has had since it began.
    reads: list[tuple[int, list[bytes | None]]] = []

    def apply(change: Change) -> None:
        nonlocal stored
        stored = history.data(change)
        for _, values in reads:
            values.append(stored)

    def let_others_run() -> None:
        if rng.random() < 0.5:
            reads.append((history.floor, [stored]))
        if delayed and rng.random() < 0.1:
            apply(delayed.pop(rng.randrange(len(delayed))))
        if reads and rng.random() < 0.5:
            floor, values = reads.pop(rng.randrange(len(reads)))
            is_evicted = promise is Promise.EVICTABLE and rng.random() < 0.2
            data = None if is_evicted else rng.choice(values)
            assert history.check_listing(floor, None if data is None else len(data)) is None
            assert history.check_read(floor, data) is None

    for _ in range(300):
        change = history.begin(rng.choice([None, 0, 1, 50, 50]))
        outcome = rng.choice([Outcome.ACKNOWLEDGED] * 5 + [Outcome.REFUSED, Outcome.IN_DOUBT, Outcome.UNANSWERED])
        let_others_run()
        if outcome is Outcome.ACKNOWLEDGED or (outcome is not Outcome.REFUSED and rng.random() < 0.5):
            apply(change)
            let_others_run()
        elif outcome is Outcome.UNANSWERED:
            delayed.append(change)
        history.end(change, outcome)
        let_others_run()


@seeds
@pytest.mark.parametrize("promise", Promise)
def test_ledger_rejects_old_refused_and_damaged_values(seed: int, promise: Promise) -> None:
    rng = random.Random(seed)
    history = History("key", promise)
    size = rng.randint(16, 5000)
    old = [write(history, size, outcome) for outcome in (Outcome.ACKNOWLEDGED, Outcome.IN_DOUBT)]
    current = write(history, size)
    assert current
    refused = write(history, size, Outcome.REFUSED)
    flipped = bytearray(current)
    flipped[rng.randrange(size)] ^= 1 << rng.randrange(8)
    for data in [*old, refused, bytes(flipped), current[:-1], current + b"\0", content("other 3", size)]:
        assert history.check_read(history.floor, data)
    assert history.check_listing(history.floor, size + 1)
    assert (history.check_read(history.floor, None) is None) == (promise is Promise.EVICTABLE)
    assert (history.check_listing(history.floor, None) is None) == (promise is Promise.EVICTABLE)
    write(history, None)
    assert history.check_read(history.floor, current)


def test_ledger_rejects_going_back_after_a_read_of_a_doubtful_write() -> None:
    history = History("key", Promise.KEPT)
    old = write(history, 100)
    new = write(history, 100, Outcome.IN_DOUBT)
    assert history.check_read(history.floor, old) is None
    assert history.check_read(history.floor, new) is None
    assert history.check_read(history.floor, old)


def test_sizes_are_on_both_sides_of_each_threshold() -> None:
    rng = random.Random(0)
    sizes = {random_size(rng, 16 * MIB + 1) for _ in range(3000)}
    assert sizes >= {threshold + offset for threshold in [1, *THRESHOLDS] for offset in (-1, 0, 1)}
    assert max(sizes) == 16 * MIB + 1


@seeds
def test_excused_time_equals_a_count_of_seconds(seed: int) -> None:
    rng = random.Random(seed)
    excuses = []
    for _ in range(rng.randrange(12)):
        start = rng.randrange(100)
        end = math.inf if rng.random() < 0.1 else start + rng.randrange(20)
        excuses.append(Excuse(rng.choice([stalls.CACHE, stalls.ORIGIN, "proxy-1"]), start, end))
    began, ended = sorted(rng.sample(range(120), 2))
    relevant = [excuse for excuse in excuses if excuse.dependency != "proxy-1"]
    expected = sum(any(it.began <= second < it.ended for it in relevant) for second in range(began, ended))
    assert stalls.excused_seconds(excuses, frozenset([stalls.ORIGIN]), began, ended) == expected


def test_only_an_overloaded_or_paused_machine_is_an_excuse() -> None:
    assert stalls.overload(0, 0.6, interval=0.5, runnable=8, cores=2) is None
    assert stalls.overload(0, 0.5, interval=0.5, runnable=16, cores=2) == Excuse(stalls.CACHE, 0.25, 0.5)
    assert stalls.overload(0, 30, interval=0.5, runnable=0, cores=2) == Excuse(stalls.CACHE, 1, 30)


def memory_verdict(seed: int, seconds: int, mebibytes: Callable[[float], float], capacity: int = 0) -> Verdict:
    """Judges a curve with noise and bursts."""
    rng = random.Random(seed)
    samples = [
        (time, MIB * (mebibytes(time) + rng.gauss(0, 2) + (80 if rng.random() < 0.05 else 0)))
        for time in range(0, seconds, 1 if seconds < 600 else 4)
    ]
    return trends.judge(trends.MEMORY, samples, capacity).verdict


@seeds
@pytest.mark.parametrize(
    "curve",
    [
        pytest.param(lambda time: 50, id="level"),
        pytest.param(lambda time: 200 * (1 - math.exp(-time / 300)), id="warm-up"),
        pytest.param(lambda time: 50 + time % 200 / 4, id="sawtooth"),
        pytest.param(lambda time: 50 if time < 2100 else 90, id="step"),
        pytest.param(lambda time: 10 if 1000 < time < 1060 else 50, id="lull"),
    ],
)
def test_bounded_use_is_no_trend(seed: int, curve: Callable[[float], float]) -> None:
    assert memory_verdict(seed, HOUR, curve) is Verdict.STEADY


@seeds
@pytest.mark.parametrize(
    "curve",
    [
        pytest.param(lambda time: 50 + 20 * time / HOUR, id="20 MiB an hour"),
        pytest.param(lambda time: 50 + 5 * (time // 400), id="with each fault"),
        pytest.param(lambda time: 50 + max(0, time - 1900) / 20, id="late"),
    ],
)
def test_leak_is_a_trend(seed: int, curve: Callable[[float], float]) -> None:
    assert memory_verdict(seed, HOUR, curve) is Verdict.RISING


@seeds
def test_short_life_is_never_called_steady(seed: int) -> None:
    assert memory_verdict(seed, 30, lambda time: 10 * time) is Verdict.TOO_SHORT
    assert memory_verdict(seed, 60, lambda time: time) is Verdict.NO_STEEP_RISE
    assert memory_verdict(seed, 60, lambda time: 8 * time) is Verdict.RISING


@seeds
def test_filling_a_capacity_is_no_trend(seed: int) -> None:
    assert memory_verdict(seed, HOUR, lambda time: time / 36, capacity=100 * MIB) is Verdict.STEADY
    assert memory_verdict(seed, HOUR, lambda time: 100 + time / 36, capacity=100 * MIB) is Verdict.RISING


@seeds
def test_long_schedule_has_every_fault_and_then_spares_the_leader(seed: int) -> None:
    schedule = Schedule(seed, FAULTS, 2 * HOUR)
    faults = {time: schedule.next(time) for time in range(0, 2 * HOUR - 30, 30)}
    assert set(list(faults.values())[: len(FAULTS)]) == set(FAULTS)
    late = {fault for time, fault in faults.items() if time >= HOUR}
    assert late == {fault for fault in FAULTS if "leader" not in fault and "lull" not in fault}
    assert schedule.next(2 * HOUR) is None
