"""What benchmarks share: requests, the cost of processes, notes about the machine, and tables."""

import asyncio
import json
import os
import platform
import re
import statistics
import subprocess
import sys
import time

from . import NAME

ANSWER_SECONDS_MAX = 15  # longer than etcd or Seaworthy holds a write while there is no leader

OURS = "Seaworthy"

results = []
samples = []


async def exchange(port, method, path, body):
    """Sends one request on a new connection. Returns status and body; status 0 if there is no response."""
    writer = None
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        head = f"{method} {path} HTTP/1.1\r\nhost: 127.0.0.1:{port}\r\ncontent-type: application/json\r\n"
        head += f"content-length: {len(body)}\r\nconnection: close\r\n\r\n"
        writer.write((head + body).encode())
        answer = await asyncio.wait_for(reader.read(), ANSWER_SECONDS_MAX)
        head, _, rest = answer.partition(b"\r\n\r\n")
        status = int(head.split(b" ", 2)[1])
        return status, unchunked(head, rest)
    except (OSError, asyncio.TimeoutError, IndexError, ValueError):
        return 0, b""
    finally:
        if writer:
            writer.close()


def unchunked(head, body):
    """Decodes a body with chunked transfer encoding."""
    if b"transfer-encoding: chunked" not in head.lower():
        return body
    whole = b""
    while body:
        size, _, body = body.partition(b"\r\n")
        length = int(size, 16)
        if length == 0:
            break
        whole, body = whole + body[:length], body[length + 2 :]
    return whole


def rss_mb(pid):
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS:")) / 1024


def cpu_seconds(pid):
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def fdatasync_us(directory):
    """Median times of a synced write of 4 KiB, appended to a file and overwriting old data, microseconds.

    They differ, because growing a file requires a commit of the file system's journal. On busy cores both include the wait
    for a core, up to one tick of the scheduler (4 ms at 250 Hz). So thousands of microseconds indicate load, not a slow disk.
    """
    path, medians = os.path.join(directory, "syncs"), []
    file = os.open(path, os.O_CREAT | os.O_WRONLY)
    for _ in range(2):
        os.lseek(file, 0, os.SEEK_SET)
        times = []
        for _ in range(200):
            start = time.monotonic()
            os.write(file, b"x" * 4096)
            os.fdatasync(file)
            times.append(time.monotonic() - start)
        medians.append(statistics.median(times) * 1e6)
    os.close(file)
    os.remove(path)
    return medians


def hardware():
    with open("/proc/cpuinfo") as info:
        model = next((line.split(":", 1)[1].strip() for line in info if line.startswith("model name")), "unknown CPU")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    model = model.replace("(R)", "").replace(" Processor", "")
    return f"{model}, {os.cpu_count()} cores, {memory:.0f} GiB, Linux {platform.release().split('-')[0]}"


def machine(args):
    """Notes about the machine."""
    mount = subprocess.run(["findmnt", "-n", "-o", "SOURCE,FSTYPE", "-T", args.dir], capture_output=True, text=True)
    note(f"machine: {hardware()}")
    disk = " ".join(mount.stdout.split()) or "unknown"
    append, over = fdatasync_us(args.dir)
    note(f"disk: {disk}; 4 KiB + fdatasync, medians: {append:.0f} us appended, {over:.0f} us overwritten")
    load = os.getloadavg()[0]
    doubt = "; other programs are running, so only the ratios are meaningful" if load > os.cpu_count() / 2 else ""
    note(f"load average before the start: {load:.1f}{doubt}")


def note(text):
    print(f"- {text}", flush=True)


def show(head, rows):
    """Prints a Markdown table with aligned columns."""
    rows = [head, *rows]
    widths = [max(len(row[at]) for row in rows) for at in range(len(head))]
    for number, row in enumerate(rows):
        print("| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths)) + " |")
        if number == 0:
            print("| " + " | ".join("-" * width for width in widths) + " |")


def export(**fields):
    """Appends a line of JSON to the file $BENCH_SAMPLES, from which ci/bench/run makes its tables."""
    if path := os.environ.get("BENCH_SAMPLES"):
        with open(path, "a") as file:
            print(json.dumps(fields), file=file)


def record_version(name, *command):
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if number := re.search(r"\d+(\.\d+)+", text):  # conda-forge's Compose reports none.
        export(version=f"{name} {number[0]}")
        note(f"{name} {number[0]}")


def record(system, what, value):
    """Records the figure of one system in one round."""
    samples.append({"system": system, "what": what, "value": value})
    export(**samples[-1])
    print(f"{NAME}: {system}: {what}: {figure(value)}", file=sys.stderr, flush=True)


def alternate(systems, rounds):
    """Yields each system once per round. Odd rounds are reversed, so that drift favors none."""
    for number in range(rounds):
        yield from reversed(systems) if number % 2 else systems


def medians(recorded):
    """The median of the rounds, by measurement and system."""
    rounds = {}
    for sample in recorded:
        if sample.get("value") is not None:
            rounds.setdefault(sample["what"], {}).setdefault(sample["system"], []).append(sample["value"])
    return {what: {system: statistics.median(values) for system, values in systems.items()}
            for what, systems in rounds.items()}


def figure(value):
    return "" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def compare():
    """Prints all that `record` got, with the ratio of our figure to each other one."""
    peers = list(dict.fromkeys(sample["system"] for sample in samples if sample["system"] != OURS))
    rows = []
    for what, values in medians(samples).items():
        ratios = [f"{values[OURS] / values[peer]:.2f}" if OURS in values and values.get(peer) else "" for peer in peers]
        rows.append([what, *(figure(values.get(system)) for system in [OURS, *peers]), *ratios])
    show(["Measurement", OURS, *peers, *(f"/ {peer}" for peer in peers)], rows)


def result(what, ours, unit, note=""):
    """Records one result. Smaller is better, unless the unit is a rate."""
    results.append({"what": what, "ours": ours, "unit": unit, "note": note})
    export(system=OURS, what=what, value=ours)
    print(f"{NAME}: {what}: {ours:,.3f} {unit} {note}", file=sys.stderr)


def table():
    rows = []
    for row in results:
        digits = 3 if row["unit"] == "s" else 1
        rows.append([row["what"], f"{row['ours']:,.{digits}f}", row["unit"], row["note"]])
    show(["what", "result", "unit", ""], rows)
