"""The rule that decides whether a series of samples has levelled off.

The run is divided into quarters, and each is represented by its median, so spikes and cycles do not count. The first
quarter is ignored, because caches fill and nothing has expired yet. A series still grows if both of these hold:

1. The fourth quarter exceeds the second by more than the tolerance.
2. The fourth quarter exceeds the third by more than a quarter of the tolerance. A steady leak that meets the first
   condition has twice that growth, while a cache that became full late has none.

The job runs these examples first. Each is an hour of memory in MiB, with noise and a buffer that fills and empties.

>>> import random
>>> def grows(shape, allowance=0):
...     noise = random.Random(1)
...     samples = [(time, 80 + shape(time) + time % 130 / 8 + noise.gauss(0, 2)) for time in range(0, 3600, 5)]
...     return Tolerance(4, 0.03).is_exceeded(quarter_medians(samples, 3600), allowance)

A leak of 3 MiB in each quarter is rejected. So are a leak in steps, and one that starts late.

>>> grows(lambda time: time / 300), grows(lambda time: time // 600 * 3), grows(lambda time: max(0, time - 2700) / 30)
(True, True, True)

A cache is accepted once it is full, even if that takes half of the run. So are a constant and a spike.

>>> grows(lambda time: min(time, 600) / 10), grows(lambda time: min(time, 1800) / 10)
(False, False)
>>> grows(lambda time: 0), grows(lambda time: 500 * (time > 3550))
(False, False)

Growth by design is accepted only up to its allowance.

>>> grows(lambda time: time / 300, allowance=6), grows(lambda time: time / 100, allowance=6)
(False, True)
"""

import statistics
from typing import NamedTuple

# Some expiries are not settings. The longest that the workloads reach is 15 minutes, and has to end in the first half.
MIN_SECONDS = 1800


class Tolerance(NamedTuple):
    """The growth in half of a run that counts as noise: an amount, or a fraction of the level if that is more."""

    amount: float
    fraction: float

    def limit(self, medians, allowance):
        return max(self.amount, self.fraction * medians[1]) + allowance

    def is_exceeded(self, medians, allowance):
        _, second, third, fourth = medians
        limit = self.limit(medians, allowance)
        return fourth - second > limit and fourth - third > limit / 4


def quarter_medians(samples, seconds):
    """Returns the median of the (time, value) samples in each quarter, or None for a quarter that has none."""
    quarters = [[value for time, value in samples if time * 4 // seconds == quarter] for quarter in range(4)]
    return [statistics.median(values) if values else None for values in quarters]
