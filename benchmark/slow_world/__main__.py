"""Measures the slow worlds of `docs/benchmarks.md`, each in a network namespace of its own. Needs Linux, root, iproute2 and a C compiler.

python3 -B benchmark/slow_world target/release/examples/arithmetic [WORLD …]
"""

import asyncio
import ctypes
import itertools
import random
import string
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from time import monotonic

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/python"))

from harness.ports import port_of
from harness.processes import run
from harness.programs import ROOT
from slow_cluster import NODES, SlowCluster, until

SHIM = ROOT / "tests/src/harness/shim.c"
CLONE_NEWNET = 0x40000000
WORLD_SECONDS_MAX = 900


def run_lines(*lines: str) -> None:
    for line in lines:
        run(*line.split())


async def rate(cluster: SlowCluster, variables: list[str], callers: int, seconds: float) -> float:
    begun = monotonic()
    in_time = itertools.takewhile(lambda _: monotonic() < begun + seconds, itertools.cycle(variables))
    return await cluster.add(in_time, callers) / (monotonic() - begun)


async def syncs(cluster: SlowCluster) -> str:
    run("cc", "-shared", "-fPIC", SHIM, "-ldl", "-o", cluster.folder / "shim.so")
    cluster.environment = {"LD_PRELOAD": f"{cluster.folder}/shim.so", "SHIM_DIR": str(cluster.folder)}
    cluster.start(*NODES)
    await cluster.add("x", 1)
    (cluster.folder / "sync_ms").symlink_to("2000")
    await cluster.add("xxx", 1)
    cluster.kill(await until(cluster.leader))
    begun = monotonic()
    await until(cluster.leader)
    return f"a new leader after {(monotonic() - begun) / 2:.1f} syncs of 2 s"


async def link(flags: list[str], cluster: SlowCluster) -> str:
    cluster.flags += flags
    run_lines("ip link set lo mtu 1500 gso_max_size 1500")
    cluster.start(*NODES)
    await cluster.add("xxx", 3)
    leader = await until(cluster.leader)
    cluster.kill(follower := leader % 3 + 1)
    await cluster.add(
        ("".join(random.choices(string.ascii_letters, k=4000)) for _ in range(400)), 1, (leader,)
    )
    last = (await cluster.status(leader))["applied"]
    port = port_of(cluster.raft[follower])
    run_lines(
        "tc qdisc add dev lo root handle 1: htb",
        "tc class add dev lo parent 1: classid 1:1 htb rate 256kbit",
        "tc qdisc add dev lo parent 1:1 bfifo limit 30000",
        f"tc filter add dev lo parent 1: protocol ip u32 match ip dport {port} 0xffff flowid 1:1",
    )
    begun = monotonic()
    cluster.start(follower)
    while (await cluster.status(follower)).get("applied", 0) < last:
        await asyncio.sleep(0.1)
    return f"caught up in {(monotonic() - begun) / 50:.2f} times the 50 s that 1.6 MB need"


async def starved(cluster: SlowCluster) -> str:
    variables = await cluster.start_groups(1000)
    cluster.throttle(0.1)
    await asyncio.sleep(8)
    cluster.paused.add(3)
    await asyncio.sleep(3)
    cluster.paused.clear()
    begun = monotonic()
    await cluster.add(variables, 48)
    served = monotonic() - begun
    await until(cluster.sleeps, 3)
    return f"each group has taken a write {served:.0f} s after the pause, and all sleep after {monotonic() - begun:.0f} s"


async def overload(share: float | None, cluster: SlowCluster) -> str:
    async def terms() -> int:
        return sum(replica["term"] for replica in [await cluster.status(1), *await cluster.replicas([1])])

    variables, before = await cluster.start_groups(256), await terms()
    if share:
        cluster.throttle(share)
    rates = {callers: round(await rate(cluster, variables, callers, 10)) for callers in (750, 24, 75, 240)}
    return f"{await terms() - before} new terms; {rates[750] / max(rates.values()):.2f} of the best rate; by callers: {rates}"


async def files(groups: int, cluster: SlowCluster) -> str:
    cluster.wrapper = ["prlimit", "--nofile=1024"]
    cluster.flags += ["--snapshot-records=3", "--keep-records=0"]
    variables = await cluster.start_groups(groups)
    cluster.kill(3)
    await cluster.add(variables * 3, 24, (1, 2))
    wanted, peak = [replica["applied"] for replica in await cluster.replicas([1])], 0
    begun = monotonic()
    cluster.start(3)

    async def caught_up() -> int:
        return sum(replica["applied"] >= last for replica, last in zip(await cluster.replicas([3]), wanted))

    while await caught_up() < groups:
        for _ in range(20):
            peak = max(peak, *(len(list(cluster.processes[node].proc("fd").iterdir())) for node in NODES))
            await asyncio.sleep(0.05)
    stopped = sum(cluster.log(node).read_text().count("is stopping") for node in NODES)
    return f"{stopped} replicas have stopped; at most {peak} open files; caught up after {monotonic() - begun:.0f} s"


async def memory(groups: int, cluster: SlowCluster) -> str:
    variables = await cluster.start_groups(groups)
    peaks = [cluster.peak_mib()]
    for _ in range(5):
        await cluster.add(variables * (100_000 // groups), 240)
        peaks.append(cluster.peak_mib())
    return f"a node's peak in MiB, before and after each 100,000 writes: {peaks}"


WORLDS: dict[str, Callable[[SlowCluster], Awaitable[str]]] = {
    "syncs": syncs,
    "link": partial(link, []),
    "link-snapshot": partial(link, ["--snapshot-records=100", "--keep-records=0"]),
    "starved": starved,
    "overload": partial(overload, None),
    "overload-starved": partial(overload, 0.1),
    "files-2560": partial(files, 2560),
    "files-4096": partial(files, 4096),
    "memory-100": partial(memory, 100),
    "memory-1000": partial(memory, 1000),
}


def main() -> None:
    if len(sys.argv) < 2 or set(sys.argv[2:]) - set(WORLDS):
        sys.exit(f"{__doc__}\nThe worlds are {', '.join(WORLDS)}.")
    for name in sys.argv[2:] or WORLDS:
        if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
            sys.exit("cannot create a network namespace: run this as root")
        run_lines("ip link set lo up")
        with SlowCluster(Path(sys.argv[1])) as cluster:
            try:
                result = asyncio.run(asyncio.wait_for(WORLDS[name](cluster), WORLD_SECONDS_MAX))
            except TimeoutError:
                sys.exit(f"{name}: no result in {WORLD_SECONDS_MAX} s")
            print(f"{name}: {result}", flush=True)


if __name__ == "__main__":
    main()
