"""Emulates slow hosts inside one Linux machine: network namespaces on a bridge, each with a share of a core and a limited link."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# The kernel grants a CPU quota once in each period, so waits that are shorter are partly free.
PERIOD_MICROSECONDS = 5000
# The kernel refuses a smaller quota.
LEAST_QUOTA_MICROSECONDS = 1000


@dataclass(frozen=True)
class Host:
    namespace: str
    address: str
    cgroup: Path
    core: int

    def wrap(self, command: list[str]) -> list[str]:
        """Returns the command line that runs a command on this host."""
        join_cgroup = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.cgroup / "cgroup.procs")]
        enter = ["taskset", "-c", str(self.core), "nsenter", f"--net=/run/netns/{self.namespace}"]
        rename = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', self.address]
        return [*join_cgroup, *enter, *rename, *command]

    def limit_cpu(self, share: float) -> None:
        """Gives this host a share of its core. A share of 1 is no limit."""
        quota = max(int(share * PERIOD_MICROSECONDS), LEAST_QUOTA_MICROSECONDS)
        (self.cgroup / "cpu.cfs_period_us").write_text(str(round(quota / share)))
        (self.cgroup / "cpu.cfs_quota_us").write_text(str(quota if share < 1 else -1))

    def count_sent_bytes(self) -> int:
        link = json.loads(run(f"ip -n {self.namespace} -s -j link show eth0"))[0]
        return int(link["stats64"]["tx"]["bytes"])


def run(command: str) -> str:
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout


def add_namespace(name: str, cleanup: contextlib.ExitStack) -> None:
    run(f"ip netns add {name}")
    cleanup.callback(run, f"ip netns del {name}")
    run(f"ip -n {name} link set lo up")


def add_cgroup(name: str, cleanup: contextlib.ExitStack) -> Path:
    """Creates a version 1 cgroup below this process's own."""
    entries = (line.split(":") for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = next(path for _, controllers, path in entries if "cpu" in controllers.split(","))
    folder = Path(f"/sys/fs/cgroup/cpu{own}", name)
    folder.mkdir()
    cleanup.callback(folder.rmdir)
    return folder


@contextlib.contextmanager
def create_hosts(count: int, share: float, megabits: float, last_speed: float = 1) -> Iterator[list[Host]]:
    """Yields hosts that each have a share of one core, and a link of so many Mbit/s in both directions.

    The last host's share is multiplied by last_speed.
    """
    cores = sorted(os.sched_getaffinity(0))
    if -(-count // len(cores)) * share > 1:
        raise SystemExit(f"{count} hosts of {share} cores need more than this machine's {len(cores)} cores: lower --cpu")
    switch = f"skein{os.getpid()}"
    limit = f"root tbf rate {megabits}mbit burst 70kb latency 400ms"
    with contextlib.ExitStack() as cleanup:
        add_namespace(switch, cleanup)
        run(f"ip -n {switch} link add bridge0 up type bridge")
        hosts = []
        for index in range(count):
            name = f"{switch}-{index}"
            address = f"10.78.0.{index + 1}"
            add_namespace(name, cleanup)
            run(f"ip -n {switch} link add port{index} up master bridge0 type veth peer name eth0 netns {name}")
            run(f"ip -n {name} address add {address}/24 dev eth0")
            run(f"ip -n {name} link set eth0 up")
            run(f"tc -n {name} qdisc add dev eth0 {limit}")
            run(f"tc -n {switch} qdisc add dev port{index} {limit}")
            host = Host(name, address, add_cgroup(name, cleanup), cores[index % len(cores)])
            host.limit_cpu(share * last_speed if index == count - 1 else share)
            hosts.append(host)
        yield hosts
