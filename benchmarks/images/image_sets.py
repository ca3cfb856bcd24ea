"""Measures training on large generated image sets.

download  The bytes that four hosts, each with its own cache, fetch from a Blob service on loopback for `skein train --epochs 1`.
memory    The peak resident size of the largest of four workers, on 100,000 and on a million tiny images, or on other --sizes.
speed     Images a second beside webdataset's. Needs torchvision and webdataset, and --command that starts Skein.Benchmarks.
"""

import argparse
import functools
import http.server
import io
import itertools
import os
import random
import secrets
import shlex
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import zlib
from collections.abc import Callable
from pathlib import Path

RANKS, CLASSES, BLOCK = 4, 10, 512
RANDOM = random.Random(0)

# The side and the number of the images, whether each cache is a tenth of them, and whether there is memory for them. Without it, a set is
# read as one of any size is.
DOWNLOADS = {
    "default": (100, 12_000, False, True),
    "small-cache": (100, 12_000, True, True),
    "no-memory": (100, 12_000, True, False),
    "small-no-memory": (31, 20_000, True, False),
    "tiny-no-memory": (12, 20_000, True, False),
}


def encode_png(side: int) -> bytes:
    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = b"".join(b"\0" + RANDOM.randbytes(3 * side) for _ in range(side))
    header = struct.pack(">IIBBBBB", side, side, 8, 2, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(rows, 0)) + chunk(b"IEND", b"")


def encode_jpeg() -> bytes:
    from PIL import Image

    file = io.BytesIO()
    Image.frombytes("RGB", (100, 75), RANDOM.randbytes(22_500)).resize((500, 375), Image.Resampling.BICUBIC).save(file, "JPEG", quality=90)
    return file.getvalue()


def pack_member(name: str, content: bytes) -> bytes:
    """Returns a member of a tar file. The module tarfile takes minutes for millions of them."""
    start = name.encode().ljust(100, b"\0") + b"0000644\0" + 2 * b"0000000\0" + b"%011o\0" % len(content) + b"00000000000\0"
    end = b"0" + bytes(100) + b"ustar\x0000"
    header = start + b"%06o\0 " % (sum(start) + sum(end) + 8 * ord(" ")) + end
    return header.ljust(BLOCK, b"\0") + content + bytes(-len(content) % BLOCK)


def write_shards(folder: Path, shards: int, images: int, extension: str, encode: Callable[[], bytes]) -> int:
    """Returns their size."""
    folder.mkdir()
    for shard in range(shards):
        with (folder / f"train-{shard:03}.tar").open("wb") as file:
            for number in range(shard, images, shards):
                file.write(pack_member(f"{number:07}.cls", b"%d" % RANDOM.randrange(CLASSES)))
                file.write(pack_member(f"{number:07}.{extension}", encode()))
            file.write(bytes(2 * BLOCK))
    return sum(file.stat().st_size for file in folder.iterdir())


def write_files(folder: Path, numbers: range) -> None:
    for label in range(CLASSES):
        (folder / str(label)).mkdir(parents=True, exist_ok=True)
    for number in numbers:
        with open(f"{folder}/{number % CLASSES}/{number:07}.png", "wb") as file:
            file.write(encode_png(8))


def serve(folder: Path, served: list[int]) -> int:
    """Serves a folder as the container `store`, records the size of every download, and returns the port."""

    class Blobs(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            url = urllib.parse.urlsplit(self.path)
            query = dict(urllib.parse.parse_qsl(url.query))
            if query.get("comp") == "list":
                blobs = "".join(
                    f"<Blob><Name>{file.name}</Name><Properties><Etag>1</Etag><Content-Length>{file.stat().st_size}</Content-Length>"
                    "</Properties></Blob>"
                    for file in sorted(folder.glob(query.get("prefix", "") + "*"))
                )
                self.answer(200, f"<EnumerationResults><Blobs>{blobs}</Blobs><NextMarker/></EnumerationResults>".encode())
                return
            first, last = map(int, self.headers["x-ms-range"].removeprefix("bytes=").split("-"))
            with (folder / Path(url.path).name).open("rb") as file:
                file.seek(first)
                served.append(last + 1 - first)
                self.answer(206, file.read(last + 1 - first))

        def answer(self, status: int, body: bytes) -> None:
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 256

    server = Server(("127.0.0.1", 0), Blobs)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def run(commands: list[list[str]], folder: Path, variables: dict[str, str]) -> int:
    """Runs commands side by side, and returns the peak resident size of their largest process, in MiB."""
    with (folder / "log").open("w") as log:
        processes = [subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdout=log, stderr=log) for command in commands]
        ends = [os.wait4(process.pid, 0) for process in processes]
    if any(status for _, status, _ in ends):
        sys.exit((folder / "log").read_text())
    return max(usage.ru_maxrss for _, _, usage in ends) >> 10


def find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def measure_downloads(skein: str, folder: Path, cases: list[str], strategies: list[str]) -> None:
    for name, strategy in itertools.product(cases, strategies):
        side, images, has_small_cache, has_memory = DOWNLOADS[name]
        work = folder / name
        work.mkdir()
        size = write_shards(work / "shards", 16, images, "png", functools.partial(encode_png, side))
        served: list[int] = []
        account = f"AccountName=local;AccountKey=AAAA;BlobEndpoint=http://127.0.0.1:{serve(work / 'shards', served)}/local"
        variables = {"AZURE_STORAGE_CONNECTION_STRING": account, "SKEIN_JOB_SECRET": secrets.token_hex(32)}
        if has_small_cache:
            variables["SKEIN_DATA_CACHE_SIZE"] = f"{size // 10 >> 10}KiB"
        if not has_memory:
            variables["SKEIN_DATA_MEMORY"] = "1KiB"
        launch = f"launch -n 1 --nodes {RANKS} --rendezvous 127.0.0.1:{find_free_port()}".split()
        train = f"train az://store/ --epochs 1 --image-size 16 --batch-size 256 --strategy {strategy} --run-dir run".split()
        if strategy == "ddp":
            train += ["--fit-workers", str(RANKS)]
        if strategy == "parameter-server":
            launch += ["--servers", "1", "--consistency", "async"]
        hosts = [
            ["env", f"XDG_CACHE_HOME={work}/cache{node}", skein, *launch, "--node-rank", str(node), "--", skein, *train]
            for node in range(RANKS)
        ]
        run(hosts, work, variables)
        print(f"{name}, {strategy}: {sum(served) / size:.3f} times the {size / 1e6:.0f} MB, in {len(served)} requests", flush=True)
        shutil.rmtree(work)


def measure_memory(skein: str, folder: Path, layouts: list[str], sizes: list[int]) -> None:
    for layout in layouts:
        peaks = []
        for written, images in itertools.pairwise([0, *sizes]):
            data = folder / (layout if layout == "folder" else f"{layout}{images}")
            if layout == "folder":
                write_files(data, range(written, images))
            else:
                write_shards(data, 40, images, "png", lambda: encode_png(8))
            start = time.monotonic()
            options = f"--workers {RANKS} --max-steps 200 --run-dir run-{layout}{images}"
            peaks.append(run([[skein, "train", str(data), *options.split()]], folder, {}))
            print(f"{layout}, {images:,} images: {peaks[-1]} MiB, {time.monotonic() - start:.0f} s", flush=True)
        per_image = (peaks[-1] - peaks[0]) * (1 << 20) * RANKS / (sizes[-1] - sizes[0])
        print(f"{layout}: {peaks[-1] / peaks[0]:.2f} times the memory, {per_image:.0f} bytes for each image of a worker", flush=True)


def measure_speed(command: list[str], folder: Path) -> None:
    write_shards(folder / "photos", 4, 1000, "jpg", encode_jpeg)
    write_shards(folder / "tiny", 4, 10_000, "png", lambda: encode_png(32))
    for name in "photos", "tiny":
        subprocess.run([*command, "read-images", str(folder / name), "--python", sys.executable], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("figure", choices=["download", "memory", "speed"])
    parser.add_argument("--command", default="skein", help="the command to measure")
    parser.add_argument("--layouts", nargs="+", choices=["shards", "folder"], default=["shards", "folder"], help="for memory")
    parser.add_argument("--sizes", nargs=2, type=int, default=[100_000, 1_000_000], help="the numbers of images, for memory")
    parser.add_argument("--cases", nargs="+", choices=list(DOWNLOADS), default=list(DOWNLOADS), help="for download")
    parser.add_argument("--strategies", nargs="+", default=["ddp", "auto"], help="for download; parameter servers are asynchronous")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if arguments.figure == "download":
            measure_downloads(arguments.command, Path(folder), arguments.cases, arguments.strategies)
        elif arguments.figure == "memory":
            measure_memory(arguments.command, Path(folder), arguments.layouts, arguments.sizes)
        else:
            measure_speed(shlex.split(arguments.command), Path(folder))


if __name__ == "__main__":
    main()
