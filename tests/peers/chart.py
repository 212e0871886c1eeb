"""Draws docs/bench/peers.svg from the ratios in the first table of the benchmarks page. Run it after changing that table."""

from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs/bench"
LABEL_WIDTH, PEER_WIDTH, MARGIN = 450, 280, 56
ROW, TOP = 24, 36


def ratios(page: str) -> list[tuple[str, float]]:
    table = next(block for block in page.split("\n\n") if block.startswith("|"))
    rows = [[cell.strip(" *").replace("`", "") for cell in line.split("|")[1:-1]] for line in table.splitlines()[2:]]
    return [(f"{name} ({peer})", float(ratio)) for name, _, peer, _, ratio in rows if ratio]


def chart(rows: list[tuple[str, float]]) -> str:
    width = LABEL_WIDTH + round(PEER_WIDTH * max(1, *(ratio for _, ratio in rows))) + MARGIN
    height = TOP + ROW * len(rows) + 8
    peer = LABEL_WIDTH + PEER_WIDTH
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="13">',
        # The page's own background may be dark.
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{LABEL_WIDTH - 8}" y="20" text-anchor="end" font-weight="bold">proffer relative to its peer: shorter is better</text>',
        f'<text x="{peer}" y="20" text-anchor="middle">the peer</text>',
        f'<path d="M{peer} 26V{height}" stroke="#999"/>',
    ]
    for number, (name, ratio) in enumerate(rows):
        y, length = TOP + ROW * number, max(1, round(PEER_WIDTH * ratio))
        lines += [
            f'<text x="{LABEL_WIDTH - 8}" y="{y + 13}" text-anchor="end">{escape(name)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{y}" width="{length}" height="16" fill="{"#d55e00" if ratio > 1 else "#0072b2"}"/>',
            f'<text x="{LABEL_WIDTH + length + 6}" y="{y + 13}">{ratio:g}</text>',
        ]
    return "\n".join([*lines, "</svg>\n"])


if __name__ == "__main__":
    (DOCS / "peers.svg").write_text(chart(ratios((DOCS / "README.md").read_text())))
