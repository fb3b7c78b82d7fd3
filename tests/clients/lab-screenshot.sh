#!/usr/bin/env bash
# Runs `dohle lab` in tmux, kills a node, and saves the screen as an SVG image. Needs tmux and python3.
#
#   tests/clients/lab-screenshot.sh BINARY OUTPUT.svg [COLUMNS ROWS]
#
# STEPS lists the keys to press, each followed by the seconds to wait. THEME=light draws a light terminal.
# FLAGS holds flags for the lab, such as a lower --rate for a debug build.
set -euo pipefail

binary=$(realpath "${1:?usage: lab-screenshot.sh BINARY OUTPUT.svg [COLUMNS ROWS]}")
output=${2:?missing OUTPUT.svg} columns=${3:-120} rows=${4:-41}
directory=$(mktemp -d)
terminal() { tmux -u -f /dev/null -S "$directory/tmux" "$@"; }
trap 'terminal kill-server; rm -r "$directory"' EXIT

# shellcheck disable=SC2086 # the flags are split into words
terminal new-session -d -x "$columns" -y "$rows" env -u NO_COLOR "$binary" lab ${FLAGS:-}
until terminal capture-pane -p | grep Partitions >/dev/null; do
    [ $SECONDS -lt 60 ] || { echo "error: the lab did not draw its screen" >&2 && exit 1; }
    terminal has-session
    sleep 0.2
done
# shellcheck disable=SC2086 # the steps are split into words
set -f -- ${STEPS:-2 12 k 8}
while [ $# -gt 0 ]; do
    terminal send-keys "$1"
    sleep "$2"
    shift 2
done
terminal capture-pane -p -e -N >"$directory/screen"

python3 - "$directory/screen" "$columns" "$rows" "${THEME:-dark}" >"$output" <<'PYTHON'
import html, itertools, re, sys

path, columns, rows, theme = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
BACKGROUND, FOREGROUND = ("#ffffff", "#24292f") if theme == "light" else ("#11151c", "#dde3ea")
W, H, MARGIN = 9, 19, 18  # the size of a cell and the margin, in pixels
BARS = "▁▂▃▄▅▆▇█"
# Lines and bars are drawn as shapes, because the glyphs of most fonts leave gaps. Paths start at a cell's centre.
LINES = {"─": "m-4.5 0h9", "│": "m0-9.5v19", "╭": "m0 9.5v-5q0-4.5 4.5-4.5", "╮": "m0 9.5v-5q0-4.5-4.5-4.5",
         "╰": "m0-9.5v5q0 4.5 4.5 4.5", "╯": "m0-9.5v5q0 4.5-4.5 4.5"}
THICK_LINES = {"━": "m-4.5 0h9", "┃": "m0-9.5v19", "┏": "m0 9.5V{y}h4.5", "┓": "m0 9.5V{y}h-4.5",
               "┗": "m0-9.5V{y}h4.5", "┛": "m0-9.5V{y}h-4.5"}

def palette(index):
    levels = [0, 95, 135, 175, 215, 255]
    rgb = [8 + 10 * (index - 232)] * 3 if index >= 232 else [levels[(index - 16) // n % 6] for n in (36, 6, 1)]
    return "#%02x%02x%02x" % tuple(rgb)

def parse(text):
    """Yields the row, column, character, colour and attributes of each cell."""
    colour, attributes, row, column = FOREGROUND, frozenset(), 0, 0
    for codes, character in re.findall(r"\x1b\[([\d;]*)m|(.)", text, re.S):
        if character == "\n":
            row, column = row + 1, 0
        elif character:
            yield row, column, character, colour, attributes
            column += 1
        codes = iter([] if character else [int(code or 0) for code in codes.split(";")])
        for code in codes:
            if code in (38, 48):
                _, index = next(codes), next(codes)
                colour = palette(index) if code == 38 else colour
            elif code in (0, 39):
                colour, attributes = FOREGROUND, attributes if code else frozenset()
            else:
                attributes = attributes - {1 if code == 22 else code - 20} if code > 20 else attributes | {code}

fills, strokes, texts = {}, {}, []
cells = parse(open(path, encoding="utf-8").read())
for (row, colour, attributes), run in itertools.groupby(cells, lambda cell: (cell[0], *cell[3:])):
    run, top, letters = [(MARGIN + cell[1] * W, cell[2]) for cell in run], MARGIN + row * H, []
    if 7 in attributes:
        fills.setdefault(colour, []).append(f"M{run[0][0]} {top}h{len(run) * W}v{H}H{run[0][0]}z")
        colour = BACKGROUND
    for x, character in run:
        if character in BARS:
            height = round(H * (BARS.index(character) + 1) / 8)
            fills.setdefault(colour, []).append(f"M{x} {top + H}h{W - 1}v-{height}H{x}z")
        elif line := LINES.get(character) or THICK_LINES.get(character):
            shape = f"M{x + W / 2} {top + H / 2}" + line.format(y=top + H / 2)
            strokes.setdefault((colour, 1 if character in LINES else 2.5), []).append(shape)
        elif character != " ":
            letters.append((str(x), character))
    if letters:
        styles = {1: ' font-weight="bold"', 3: ' font-style="italic"'}
        style = "".join(text for code, text in styles.items() if code in attributes)
        positions, text = " ".join(x for x, _ in letters), html.escape("".join(letter for _, letter in letters))
        texts.append(f'<text x="{positions}" y="{top + 14}" fill="{colour}"{style}>{text}</text>')

width, height = columns * W + 2 * MARGIN, rows * H + 2 * MARGIN
print(f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"',
      'font-family="ui-monospace, Menlo, Consolas, DejaVu Sans Mono, monospace" font-size="15"',
      'style="font-variant-ligatures: none">')
print(f'<title>The screen of dohle lab</title><rect width="100%" height="100%" rx="10" fill="{BACKGROUND}"/>')
for colour, shapes in fills.items():
    print(f'<path fill="{colour}" d="{"".join(shapes)}"/>')
for (colour, thickness), shapes in strokes.items():
    print(f'<path fill="none" stroke="{colour}" stroke-width="{thickness}" d="{"".join(shapes)}"/>')
print(*texts, "</svg>", sep="\n")
PYTHON
