"""Times federated trees with secure aggregation, on real clients behind a relay on loopback that delays every byte.

    python3 benchmarks/federated/federated_link.py TABLE.csv TARGET
"""

import argparse
import asyncio
import contextlib
import json
import tempfile
import time
from pathlib import Path


class Relay:
    """Forwards connections to a local port with a delay in each direction, and counts their bytes."""

    def __init__(self, port: int, delay: float) -> None:
        self.port, self.delay = port, delay
        self.counts = {"up": 0, "down": 0}

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)
        await asyncio.gather(self.forward(reader, far_writer, "up"), self.forward(far_reader, writer, "down"))

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: str) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 20):
                self.counts[direction] += len(data)
                loop.call_later(self.delay, writer.write, data)
        loop.call_later(self.delay, writer.close)


async def run(*words: object) -> bytes:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*map(str, words), stdout=pipe, stderr=pipe)
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    if process.returncode != 0:
        raise RuntimeError(errors.decode()[-2000:])
    return output


async def measure(asked: argparse.Namespace, folder: Path) -> None:
    header, *rows = Path(asked.table).read_text().splitlines()
    schema, state = folder / "schema.json", folder / "state"
    await run(asked.skein, "data", "inspect", asked.table, "--target", asked.target, "--write-schema", schema)
    server = asyncio.create_task(run(
        asked.skein, "federated", "server", "--schema", schema, "--model", "trees", "--trees", asked.trees, "--json",
        "--tree-option", "early_stopping_round=0", "--secure-aggregation", "--min-clients", asked.sites,
        "--tree-option", "num_leaves=31", "--tree-option", "max_bin=255",
        "--state", state, "--listen", "127.0.0.1:0", "--run-dir", folder / "run"))
    while not (state / "enrolment.token").exists():
        await asyncio.wait([server], timeout=0.2)
        if server.done():
            server.result()
    port = int(json.loads((state / "operator.json").read_text())["Address"].rsplit(":", 1)[1])
    relay = Relay(port, asked.round_trip / 2000)
    listener = await asyncio.start_server(relay.serve, "127.0.0.1", 0)

    async def join(site: int) -> bytes:
        data = folder / f"{site}.csv"
        data.write_text("\n".join([header, *rows[site::asked.sites]]))
        return await run(
            asked.skein, "federated", "client", "--data", data, "--server", f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}",
            "--token-file", state / "enrolment.token", "--server-certificate", state / "server.crt",
            "--state", folder / f"state-{site}", "--run-dir", folder / f"run-{site}")

    start = time.monotonic()
    await asyncio.gather(server, *map(join, range(asked.sites)))
    result = json.loads(server.result())
    print(f"{result['rounds']} rounds in {time.monotonic() - start:.0f} s, with {result['round_trips']} round trips")
    for direction, count in relay.counts.items():
        payload = result[f"bytes_{direction}"]
        print(f"{direction}: {payload / asked.sites / 1e6:.1f} MB for each site, {count / asked.sites / 1e6:.1f} MB on the link")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("table")
    parser.add_argument("target")
    parser.add_argument("--sites", type=int, default=3)
    parser.add_argument("--trees", type=int, default=100)
    parser.add_argument("--round-trip", type=float, default=50, help="in milliseconds")
    parser.add_argument("--skein", default="skein")
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(measure(parser.parse_args(), Path(folder)))


if __name__ == "__main__":
    main()
