"""The simple program: computes from the whole input what the cluster must have."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

HOUR = 3600
LATENESS = 300


class View(NamedTuple):
    id: str
    member: str
    posting: int
    time: int


@dataclass
class Input:
    views: list[View] = field(default_factory=list)
    industries: dict[str, str] = field(default_factory=dict)
    titles: dict[int, str] = field(default_factory=dict)

    def counts(self, version: int, posting: int) -> tuple[dict[int, Counter[str]], int]:
        """The views by hour and industry, and the number of late ones."""
        hours: dict[int, Counter[str]] = defaultdict(Counter)
        late = newest = 0
        for view in self.views:
            newest = max(newest, view.time)
            start = view.time - view.time % HOUR
            if view.posting != posting or (version == 1 and view.member not in self.industries):
                continue
            if start + HOUR <= newest - LATENESS:
                late += 1
            else:
                hours[start][self.industries.get(view.member, "unknown")] += 1
        return dict(hours), late

    def search(self, word: str) -> dict[int, str]:
        return {posting: title for posting, title in self.titles.items() if word in title.split()}
