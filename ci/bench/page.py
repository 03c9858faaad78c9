"""Renders results as the tables of docs/reference, and the chart of its performance.md.

The result of a subject has its `date`, its `setup`, and `figures`: ours and the peer's, by label.
"""

import html
import math
import re
import textwrap

from harness import Failure
from harness.measure import OURS, figure
from subjects import SUBJECTS

# The chart's axis is logarithmic. Pixels:
WIDTH, LINE_HEIGHT, PARITY_X, PER_DOUBLING = 800, 20, 560, 50
DOUBLINGS_MAX = 4


def measured(name, result):
    """Yields each row that has figures, with ours and the peer's."""
    for row in SUBJECTS[name].rows:
        if row.label in result["figures"]:
            yield row, *result["figures"][row.label]


def advantage(row, ratio):
    """The ratio, inverted if less is better."""
    return ratio if row.aim.startswith("≥") else 1 / ratio


def aimed_advantage(row):
    return advantage(row, float(row.aim[1:]))


def is_missed(row, ratio):
    return bool(row.aim) and advantage(row, ratio) < aimed_advantage(row)


def wrap(text, indent=""):
    return textwrap.fill(text, 100, subsequent_indent=indent, break_on_hyphens=False)


def table(name, result):
    if not result:
        return "Not measured yet."
    peer, limits = SUBJECTS[name].peer, {}
    has_aims = peer or any(row.at_most for row in SUBJECTS[name].rows)
    columns = [OURS, *([peer, "Ratio"] if peer else []), *(["Aim"] if has_aims else [])]
    lines = [wrap(f"{result['date']}; {result['setup']}."), "",
             f"| | {' | '.join(columns)} |", "|-|" + "-:|" * len(columns)]
    for row, ours, theirs in measured(name, result):
        cells = [row.label, figure(ours)]
        if peer:
            cells += [figure(theirs), f"{ours / theirs:.2f}"]
        if has_aims:
            cells.append(f"ours ≤ {row.at_most}" if row.at_most else row.aim)
            if (peer and is_missed(row, ours / theirs)) or ours > (row.at_most or math.inf):
                cells[-1] += f" **missed** ({limits.setdefault(row.limit, len(limits) + 1)})"
        lines.append(f"|{'|'.join(cells)}|")
    notes = [wrap(f"{number}. Limit: {limit}.", "   ") for limit, number in limits.items()]
    return "\n".join([*lines, "", *notes]).rstrip()


def with_tables(file_name, page, results):
    """Replaces what is between the markers of each subject. The rest of the page is written by hand."""
    for name in (name for name, subject in SUBJECTS.items() if subject.page == file_name):
        start, end = f"<!-- {name} -->", "<!-- end -->"
        block = f"{start}\n{table(name, results.get(name))}\n\n{end}"
        page, count = re.subn(f"{start}.*?{end}", lambda _: block, page, flags=re.DOTALL)
        if count != 1:
            raise Failure(f"the page needs one `{start}`, followed by `{end}`")
    return page


def position(factor):
    return round(PARITY_X + PER_DOUBLING * max(-DOUBLINGS_MAX, min(DOUBLINGS_MAX, math.log2(factor))))


def text(x, y, content, attributes=""):
    return f'<text x="{x}" y="{y}"{attributes}>{html.escape(content)}</text>'


def bar(y, row, ratio):
    factor, color = advantage(row, ratio), "#d55e00" if is_missed(row, ratio) else "#0072b2"
    return [text(20, y, row.label), text(350, y, f"{factor:.2f}", ' text-anchor="end"'),
            f'<path d="M{PARITY_X} {y - 4}H{position(factor)}" stroke="{color}" stroke-width="10"/>',
            f'<path d="M{position(aimed_advantage(row))} {y - 12}v16" stroke="#000" stroke-width="2"/>']


def chart(file_name, results):
    """A bar for each row of a page that has an aim."""
    y, bars, grid = 2 * LINE_HEIGHT, [], []
    for name in (name for name, subject in SUBJECTS.items() if name in results and subject.page == file_name):
        ratios = [(row, ours / theirs) for row, ours, theirs in measured(name, results[name]) if row.aim]
        if ratios:
            bars.append(text(10, y := y + LINE_HEIGHT + 4, SUBJECTS[name].title, ' font-weight="bold"'))
        for row, ratio in ratios:
            bars += bar(y := y + LINE_HEIGHT, row, ratio)
    for power in range(-DOUBLINGS_MAX, DOUBLINGS_MAX + 1):
        x, label = position(2**power), f"1/{2**-power}" if power < 0 else str(2**power)
        grid += [text(x, 44, label, ' text-anchor="middle"'),
                 f'<path d="M{x} 50V{y + 8}" stroke="{"#ddd" if power else "#777"}"/>']
    legend = "Times better than the peer; ratios of costs are inverted. A black mark is the aim, and an orange bar misses it."
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y + 16}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="#fff"/>', text(10, 20, legend), *grid, *bars, "</svg>\n"])
